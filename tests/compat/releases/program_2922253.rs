//! A program written for 2922253. It names the public paths that this release added.

use idem::postgres::PostgresStore;
use idem::redis::BuildError;
use idem::store::protocol::{self, Confirm, ConfirmReply, Step, Stored, Write};
use idem::{Engine, Error, ErrorKind, Policy, RedisStore, SqliteError, SqliteStore};

const _: fn(PostgresStore) -> PostgresStore = PostgresStore::group_commit;
const _: fn(Option<Stored<'_>>, &Confirm) -> Step<ConfirmReply> = protocol::confirm;
const _: fn(&RedisStore) -> &[&'static str] = RedisStore::warnings;
const _: [BuildError; 4] = [BuildError::Quoted, BuildError::Unescaped, BuildError::List, BuildError::Wildcard];

#[derive(Debug, serde::Serialize, serde::Deserialize)]
struct Receipt {
    #[serde(skip_deserializing)]
    cents: u32,
}

#[tokio::test]
async fn a_sqlite_store_keeps_no_lossy_result_if_the_engine_refuses_those() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("idem.db");
    let _: SqliteError = SqliteStore::open_existing(&path).unwrap_err();
    let builder = Engine::builder(SqliteStore::open(&path).unwrap()).store_timeout(std::time::Duration::from_secs(30));
    let engine = builder.refuse_lossy_results().build().unwrap();
    let pay = || engine.operation("pay").key(&1).run(async |_| Ok::<_, Error>(Receipt { cents: 5 }));
    assert_eq!(pay().await.unwrap().cents, 5);
    assert_eq!(pay().await.unwrap_err().kind(), ErrorKind::ResultNotKept);
}

#[test]
fn names_and_getters_keep_their_values() {
    assert_eq!(idem::metrics::LOSSY_RESULTS, "idem_lossy_results_total");
    assert_eq!(Policy::new().max_result(5).largest_result(), 5);
    assert!(matches!(Step::unchanged(7), Step { reply: 7, write: Write::Nothing }));
}
