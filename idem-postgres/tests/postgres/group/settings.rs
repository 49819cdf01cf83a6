//! Batches with other server settings, schemas and grants, and through pgbouncer.

use test_support::postgres::PgBouncer;

use super::{acquire_all, claims, commits, finish_all, logged_batches, replay_all, start, store};
use crate::schema::PARTITION;
use crate::support::{eventually, url};

#[tokio::test]
async fn a_batch_commits_synchronously_whatever_the_default() {
    let Some(db) = start(&["synchronous_commit=off"]).await else { return };
    // A deferred trigger sees the setting that applies to the commit.
    db.run(
        "CREATE FUNCTION check_mode() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             ASSERT current_setting('synchronous_commit') = 'on';
             RETURN NULL;
         END $$;
         CREATE CONSTRAINT TRIGGER check_mode AFTER INSERT ON idem_records INITIALLY DEFERRED
             FOR EACH ROW EXECUTE FUNCTION check_mode()",
    )
    .await;
    acquire_all(&store(&db.server.url()), &claims("order", 10)).await;
    assert_eq!(commits(&db, "order").await, 1);
}

#[tokio::test]
async fn a_batch_runs_under_read_committed_whatever_the_default() {
    let Some(db) = start(&["default_transaction_isolation=serializable"]).await else { return };
    db.run("ALTER TABLE idem_records ADD level text DEFAULT current_setting('transaction_isolation')").await;
    let store = store(&db.server.url());
    // The first batch only finds out the default.
    acquire_all(&store, &claims("first", 10)).await;
    assert_eq!(commits(&db, "first").await, 10);
    acquire_all(&store, &claims("order", 10)).await;
    assert_eq!(commits(&db, "order").await, 1);
    assert_eq!(db.number("SELECT count(*) FROM idem_records WHERE level = 'read committed'").await, 10);
}

#[tokio::test]
async fn batching_pauses_while_idem_swap_is_missing_or_forbidden() {
    for is_first_schema in [false, true] {
        let Some(db) = start(&["log_statement=all"]).await else { return };
        if is_first_schema {
            db.use_first_schema().await;
        } else {
            db.run("REVOKE EXECUTE ON ROUTINE idem_swap FROM PUBLIC").await;
        }
        db.run("CREATE ROLE app LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO app").await;
        let store = store(&db.server.url().replace("postgres@", "app@"));
        let mentions = || db.server.log().unwrap().matches("WITH RECURSIVE").count();

        finish_all(&store, &claims("first", 10), 0).await;
        let before = mentions();
        assert!(before > 0);
        finish_all(&store, &claims("order", 10), 0).await;
        replay_all(&store, &claims("order", 10), 0).await;
        assert_eq!(mentions(), before);
    }
}

#[tokio::test]
async fn a_batch_spans_the_partitions_of_a_table() {
    let Some(db) = start(&[]).await else { return };
    db.run(PARTITION).await;
    let store = store(&db.server.url());
    let claims = claims("order", 20);
    finish_all(&store, &claims, 0).await;
    replay_all(&store, &claims, 0).await;
    assert_eq!(db.number("SELECT count(DISTINCT tableoid) FROM idem_records WHERE identity ~ 'order'").await, 2);
    assert!(commits(&db, "order").await <= 3);
}

#[tokio::test]
async fn batches_work_through_pgbouncer() {
    let Some(db) = start(&["log_statement=all"]).await else { return };
    let Some(bouncer) = PgBouncer::start_or_skip(&db.server) else { return };
    let store = store(&format!("{}?statement-cache-capacity=0", url(bouncer.port())));
    let claims = claims("order", 60);
    finish_all(&store, &claims, 0).await;
    replay_all(&store, &claims, 0).await;
    assert!(logged_batches(&db) >= 5);
    // Outside a transaction, pgbouncer could prepare a statement on one server connection and run it on another.
    let log = db.server.log().unwrap();
    assert_eq!(log.matches("statement: BEGIN").count(), log.matches("LOG:  execute").count());
}

/// A plan that was cached while the table was empty would read all of it.
#[tokio::test]
async fn no_batch_reads_the_whole_table() {
    let Some(db) = start(&["autovacuum=off"]).await else { return };
    db.run("ANALYZE idem_records").await;
    let store = store(&db.server.url());
    for round in 0..10 {
        finish_all(&store, &claims(&round.to_string(), 10), 0).await;
    }
    // Sessions report their statistics when they end.
    drop(store);
    let stat =
        async |name| db.number(&format!("SELECT {name} FROM pg_stat_user_tables WHERE relname = 'idem_records'")).await;
    eventually("the statistics arrive", async || stat("n_tup_upd").await == 100).await;
    assert_eq!(stat("seq_tup_read").await, 0);
}
