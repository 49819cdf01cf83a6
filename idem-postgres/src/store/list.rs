//! Lists records by ranges of table blocks.

use idem_core::Identity;
use idem_core::protocol::{self, Cursor, Found, InspectReply, List, Page, Stored};
use idem_core::store::StoreError;

use super::connections::Connections;
use crate::row::{Fields, Row};

/// This many blocks hold a few thousand records.
const BLOCKS_PER_PAGE: u128 = 64;

/// The size of the table, or of its largest partition.
const BLOCKS: &str = "
    SELECT int8send(greatest(pg_relation_size('idem_records'), max(pg_relation_size(relid)))
        / current_setting('block_size')::bigint)
    FROM pg_partition_tree('idem_records')";

/// Lists records without their results, which can be large. It reads the 76-byte header and one more byte, which is
/// enough to detect a corrupt record.
const LIST: &str = "
    SELECT int8send(length(convert_to(identity, 'UTF8'))) || convert_to(identity, 'UTF8')
        || int8send((extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint) || substr(record, 1, 77)
    FROM idem_records WHERE ctid >= encode($1, 'escape')::tid AND ctid < encode($2, 'escape')::tid
        AND starts_with(identity, convert_from($3, 'UTF8'))";

pub(super) async fn page(connections: &Connections, request: &List) -> Result<Page, StoreError> {
    let from = request.from.map_or(0, |Cursor(block)| block);
    let next = from.saturating_add(BLOCKS_PER_PAGE);
    let blocks = Fields::first(connections.read(BLOCKS, &[]).await?).count()?;
    let prefix = request.name.as_deref().map_or_default(Identity::prefix_of);
    let mut found = Vec::new();
    for row in connections.read(LIST, &[&format!("({from},0)"), &format!("({next},0)"), &prefix]).await? {
        let mut fields = Fields(row.into());
        let length = usize::try_from(fields.count()?).unwrap_or(usize::MAX);
        let identity = Identity::from_text(&String::from_utf8_lossy(&fields.take(length)?));
        let reply = match fields.row()?.as_ref().and_then(Row::live) {
            Some(Ok((record, ttl))) => protocol::inspect(Some(Stored { record: &record, left: Some(ttl) })),
            Some(Err(corrupt)) => InspectReply::Corrupt(corrupt),
            None => continue,
        };
        found.extend(identity.map(|identity| Found { identity, reply }));
    }
    Ok(Page { found, next: (next < blocks.into()).then_some(Cursor(next)) })
}
