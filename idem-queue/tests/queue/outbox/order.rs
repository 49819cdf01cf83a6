//! Order per destination and key, and what a failing key costs the others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Instant;

use idem_queue::Message;
use idem_queue::outbox::Relay;
use sqlx::PgPool;

use super::{Outbox, Scripted};
use crate::until;

/// Inserts the payloads `0..count`. `key` is an SQL expression of the payload `n`.
async fn insert(outbox: &Outbox, destination: &str, key: &str, count: u32) {
    let rows = format!("'{destination}', ({key})::text::bytea, n::text::bytea FROM generate_series(0, {count} - 1) n");
    outbox.execute(&format!("INSERT INTO idem_outbox (destination, key, payload) SELECT {rows}")).await;
}

/// The first copy of each payload, in order of arrival.
#[derive(Default)]
struct Arrivals(Mutex<Vec<u32>>);

impl Arrivals {
    fn accept(&self, message: &Message) -> bool {
        let mut seen = self.0.lock().unwrap();
        let number = serde_json::from_slice(&message.payload).unwrap();
        if !seen.contains(&number) {
            seen.push(number);
        }
        true
    }

    #[track_caller]
    fn assert_ordered(self, keys: u32, count: u32) {
        let seen = self.0.into_inner().unwrap();
        for key in 0..keys {
            let of_key = |number: &u32| number % keys == key;
            assert!(seen.iter().copied().filter(of_key).eq((0..count).filter(of_key)), "{seen:?}");
        }
    }
}

#[tokio::test]
async fn one_failed_publish_does_not_reorder_a_key() {
    let Some(outbox) = Outbox::start().await else { return };
    insert(&outbox, "q", "0", 1000).await;
    let arrivals = Arrivals::default();
    let has_failed = AtomicBool::new(false);
    outbox
        .relay_to(0, |batch| has_failed.swap(true, Ordering::Relaxed) && batch.iter().all(|m| arrivals.accept(m)))
        .await;
    arrivals.assert_ordered(1, 1000);
}

#[tokio::test]
async fn concurrent_relays_keep_order_when_a_broker_accepts_part_of_a_batch() {
    let Some(outbox) = Outbox::start().await else { return };
    insert(&outbox, "q", "n % 7", 600).await;
    let arrivals = Arrivals::default();
    let rejections = Mutex::new(vec!["0", "7", "99", "100", "345", "590"]);
    let accept = |message: &&Message| {
        let rejected = rejections.lock().unwrap().extract_if(.., |payload| message.payload == *payload).count();
        rejected == 0 && arrivals.accept(message)
    };
    let relay = || outbox.relay_to(0, |batch| batch.iter().filter(accept).count() == batch.len());
    tokio::join!(relay(), relay(), relay());
    arrivals.assert_ordered(7, 600);
}

#[tokio::test]
async fn rows_that_3193f33_postponed_are_published_in_order() {
    let Some(outbox) = Outbox::start().await else { return };
    insert(&outbox, "q", "n % 3", 400).await;
    outbox.execute("UPDATE idem_outbox SET failures = 1, retry_at = now() - id * interval '1 s' WHERE id < 300").await;
    let arrivals = Arrivals::default();
    outbox.relay_to(0, |batch| batch.iter().all(|message| arrivals.accept(message))).await;
    arrivals.assert_ordered(3, 400);
}

#[tokio::test]
async fn a_row_holds_back_only_its_own_key_until_an_operator_deletes_it() {
    let Some(outbox) = Outbox::start().await else { return };
    insert(&outbox, "q", "0", 1200).await;
    let only_others_are_published = async || {
        insert(&outbox, "other", "0", 5).await;
        outbox.relay().run(until(async || outbox.rows().await <= 1200)).await.unwrap();
        assert_eq!(outbox.broker.query::<u32>("XLEN q").await, 0);
    };
    let mut operator = outbox.pool.begin().await.unwrap();
    let postpone = "UPDATE idem_outbox SET failures = 1, retry_at = now() + interval '1 h' WHERE id = 1";
    sqlx::query(postpone).execute(&mut *operator).await.unwrap();
    only_others_are_published().await;
    operator.commit().await.unwrap();
    only_others_are_published().await;
    outbox.execute("DELETE FROM idem_outbox WHERE id = 1").await;
    outbox.drain().await;
    assert_eq!(outbox.broker.query::<u32>("XLEN q").await, 1199);
}

#[tokio::test]
async fn the_backlog_of_failing_keys_is_not_rewritten_or_scanned_for_each_batch() {
    let Some(outbox) = Outbox::start().await else { return };
    insert(&outbox, "q", "'bad' || n % 500", 20_000).await;
    insert(&outbox, "q", "n", 20_000).await;
    let accepted = Mutex::new(0);
    let publisher = Scripted(|batch: &[Message]| {
        let is_valid = batch.iter().all(|message| !message.key.as_ref().unwrap().starts_with(b"bad"));
        *accepted.lock().unwrap() += if is_valid { batch.len() } else { 0 };
        is_valid
    });
    let start = Instant::now();
    let pool = PgPool::connect(&outbox.postgres.url()).await.unwrap();
    Relay::new(pool.clone(), publisher).run(until(async || *accepted.lock().unwrap() == 20_000)).await.unwrap();
    // A backend reports its statistics when it exits.
    pool.close().await;
    let number = async |sql| sqlx::query_scalar::<_, i64>(sql).fetch_one(&outbox.pool).await.unwrap();
    until(async || number("SELECT n_tup_del FROM pg_stat_user_tables").await == 20_000).await;
    let read = number("SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables").await;
    // The relay also scans once per second. A scan for each batch would read six million rows.
    assert!(read.unsigned_abs() < 1_000_000 + start.elapsed().as_secs() * 120_000, "200 batches read {read} rows");
    assert_eq!(number("SELECT count(*) FROM idem_outbox WHERE failures > 0").await, 500);
}

#[tokio::test]
async fn a_relay_of_3193f33_is_not_elected_during_a_publish() {
    let Some(outbox) = Outbox::start().await else { return };
    insert(&outbox, "q", "0", 1).await;
    let elect = "SELECT pg_try_advisory_xact_lock(1768187245, 'idem_outbox'::regclass::oid::int)";
    let elected = OnceLock::new();
    outbox.relay_to(0, |_| elected.set(outbox.postgres.psql(elect).unwrap()).is_ok()).await;
    assert_eq!(elected.get().unwrap(), "f");
}

#[tokio::test]
async fn adjacent_rows_of_one_key_do_not_split_the_batches_of_others() {
    let Some(outbox) = Outbox::start().await else { return };
    insert(&outbox, "q", "n / 2", 100).await;
    let sizes = Mutex::new(Vec::new());
    outbox
        .relay_to(0, |batch| {
            sizes.lock().unwrap().push(batch.len());
            true
        })
        .await;
    assert_eq!(sizes.into_inner().unwrap(), [50, 50]);
}

#[tokio::test]
async fn a_first_retry_does_not_wait_behind_undeliverable_rows() {
    let Some(outbox) = Outbox::start().await else { return };
    for (destination, failures) in [("'nowhere-' || n", 2), ("'nowhere'", 1), ("'nowhere-' || n", 1)] {
        let rows = format!(
            "TRUNCATE idem_outbox; INSERT INTO idem_outbox (destination, payload, failures, retry_at)
             SELECT {destination}, ''::bytea, {failures}, now() - interval '1 min' FROM generate_series(1, 5000) n
             UNION ALL SELECT 'q', 'valid', 1, now()"
        );
        outbox.execute(&rows).await;
        let attempts = Mutex::new(Vec::new());
        let publish = |batch: &[Message]| {
            let is_valid = batch[0].payload == "valid";
            attempts.lock().unwrap().push(is_valid);
            is_valid
        };
        outbox.relay_to(5000, publish).await;
        assert!(attempts.into_inner().unwrap().into_iter().take(3).any(|is_valid| is_valid), "{destination}");
    }
}
