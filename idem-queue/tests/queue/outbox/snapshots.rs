//! A relay beside an old snapshot, which keeps the published rows in the table's indexes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use idem_queue::Message;
use idem_queue::outbox::Relay;
use sqlx::{Executor as _, PgPool};

use super::{Outbox, Scripted};
use crate::until;

#[tokio::test]
async fn a_round_does_not_pass_the_rows_that_earlier_rounds_have_published() {
    let rows: usize = 20_000;
    let Some(outbox) = Outbox::start().await else { return };
    let insert =
        format!("INSERT INTO idem_outbox (destination, payload) SELECT 'q', '' FROM generate_series(1, {rows})");
    outbox.execute(&format!("{insert}; ANALYZE idem_outbox")).await;
    let mut dump = outbox.pool.begin().await.unwrap();
    dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT").await.unwrap();

    let published = AtomicUsize::new(0);
    let publish = |batch: &[Message]| {
        published.fetch_add(batch.len(), Ordering::Relaxed);
        true
    };
    let pool = PgPool::connect(&outbox.postgres.url()).await.unwrap();
    let start = Instant::now();
    let drained = until(async || published.load(Ordering::Relaxed) == rows);
    Relay::new(pool.clone(), Scripted(publish)).run(drained).await.unwrap();
    let seconds = usize::try_from(start.elapsed().as_secs()).unwrap();

    // Sessions report their statistics when they end.
    pool.close().await;
    let deleted = format!("SELECT count(*) FROM pg_stat_user_tables WHERE n_tup_del = {rows}");
    until(async || outbox.number(&deleted).await == 1).await;
    let reads = outbox.number("SELECT sum(idx_tup_read)::int8 FROM pg_stat_user_indexes").await;
    // The relay plans again once a second. If every round passed the published rows, the factor would be over 100.
    assert!(usize::try_from(reads).unwrap() < rows * (10 + 2 * seconds), "{reads} entries in {seconds} s");
}
