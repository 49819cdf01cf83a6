//! Checks that the `search_path` cannot lead calls to a second table.

use idem_core::store::StoreError;

use super::connections::Connections;
use crate::error::{NO_PRIVILEGE, PostgresError, sqlstate};

/// Lists the schemas on the path that have a table to which this role can write. Any other table belongs to another
/// service. `schema.sql` makes the same check before it creates a table.
///
/// The query parses the setting, because `current_schemas` omits a schema on which the role has lost `USAGE`.
const SCHEMAS_WITH_TABLE: &str = r#"
    SELECT DISTINCT convert_to(quote_ident(nspname), 'UTF8')
    FROM regexp_matches(current_setting('search_path'), '"((?:[^"]|"")*)"|([^[:space:],]+)', 'g') AS path (entry),
        coalesce(replace(entry[1], '""', '"'), lower(entry[2] COLLATE "C")) AS listed,
        pg_namespace JOIN pg_class ON relnamespace = pg_namespace.oid
    WHERE nspname = CASE listed WHEN '$user' THEN current_user ELSE listed::name END
        AND relname = 'idem_records' AND has_any_column_privilege(pg_class.oid, 'INSERT')
    ORDER BY 1"#;

pub(super) async fn check(connections: &Connections) -> Result<(), StoreError> {
    let schemas = match connections.read(SCHEMAS_WITH_TABLE, &[]).await {
        // Calls don't need these catalogs, so a role that cannot read them can still start.
        Err(error) if sqlstate(&error) == Some(NO_PRIVILEGE) => {
            tracing::warn!("cannot check for a second idem_records; grant SELECT on pg_class and pg_namespace");
            return Ok(());
        }
        rows => rows?,
    };
    let [first, second, ..] = &schemas[..] else { return Ok(()) };
    let [first, second] = [first, second].map(|name| String::from_utf8_lossy(name).replace(char::is_control, "?"));
    let message = format!(
        "the search_path has idem_records in both {first} and {second}, so duplicates can run again; check the role's \
         USAGE on the schema that has this service's records, and then take the other schema off the path, or revoke \
         the role's privileges on that table"
    );
    Err(StoreError::Config(PostgresError::new(None, message).into()))
}
