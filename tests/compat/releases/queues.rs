//! The Redis Streams entries and outbox rows of each release.

use std::time::Duration;

use compat::queue::{HISTORY, Streams, connect, message, next, write_outbox, write_streams};
use idem::queue::outbox::{self, Relay};
use idem::queue::{History, Message, RedisStreams, RedisStreamsPublisher, Redrive};
use test_support::{Postgres, RedisServer};

pub(crate) fn read(release: &str, file: &str) -> String {
    std::fs::read_to_string(format!("{}/fixtures/{release}/{file}", env!("CARGO_MANIFEST_DIR"))).expect(file)
}

fn released(release: &str) -> Streams {
    serde_json::from_str(&read(release, "streams.json")).expect("JSON")
}

/// Later releases may add headers.
#[track_caller]
pub(crate) fn assert_carries(actual: &Message, sent: &Message) {
    assert_eq!((&actual.id, &actual.key, &actual.payload), (&sent.id, &sent.key, &sent.payload));
    assert!(actual.headers.iter().filter(|(name, _)| name == "tag").eq(&sent.headers));
}

async fn check_stream_entries(release: &str) {
    let (redis, Streams { streams, hashes }) = (RedisServer::start().expect("redis-server"), released(release));
    let mut load = redis::pipe();
    for (key, entries) in &streams {
        for (id, fields) in entries {
            load.cmd("XADD").arg((key, id, fields));
        }
    }
    for (key, fields) in &hashes {
        load.cmd("HSET").arg((key, fields));
        let (id, retry) = fields.iter().find(|(name, _)| name != "newest").expect("a retry");
        // Make the retry due, whatever this machine's clock says.
        load.cmd("HSET").arg((key, id, format!("1{}", retry.trim_start_matches(char::is_numeric))));
        load.cmd("XGROUP").arg(("CREATE", "orders", "billing", id));
        load.cmd("XCLAIM").arg(("orders", "billing", "idem-0", 0, id, "IDLE", 60_000, "FORCE"));
    }
    load.exec_async(&mut connect(&redis).await).await.unwrap();

    let source = RedisStreams::new(connect(&redis).await, "orders", "billing").await.unwrap();
    let redrive = Redrive::new().reasons(["unknown_outcome"]).newer_than(Duration::MAX);
    assert_eq!(source.redrive_with(redrive).await.unwrap().total_selected(), 1);
    let mut deliveries = [next(&source).await, next(&source).await, next(&source).await];
    deliveries.sort_by_key(|delivery| delivery.message.id.clone());
    for (delivery, id) in deliveries.iter().zip(["dead", "retried", "unread"]) {
        assert_carries(&delivery.message, &message(id));
    }
    assert_eq!(Some(deliveries[1].history), History::parse(HISTORY));
}

async fn check_stream_fields(release: &str) {
    let (old, new) = (released(release), write_streams(&RedisServer::start().expect("redis-server")).await);
    for (key, entries) in &old.streams {
        assert_eq!(new.streams[key].len(), entries.len(), "{key}");
        for ((_, old), (_, new)) in entries.iter().zip(&new.streams[key]) {
            for (name, value) in old {
                let varies = ["idem-dead-fence", "idem-dead-error", "idem-dead-origin"].contains(&name.as_str());
                // `redrives.rs` checks the value of this time.
                let varies = varies || name == "idem-first-failure";
                assert!(new.iter().any(|field| field.0 == *name && (varies || field.1 == *value)), "{name}: {new:?}");
            }
        }
    }
    for key in old.hashes.keys() {
        let (_, retry) = new.hashes[key].iter().find(|(id, _)| *id == new.streams["orders"][1].0).expect("the retry");
        let (due, history) = retry.split_once(' ').expect(retry);
        // That release ignores further fields of a history.
        assert!(due.parse::<u64>().is_ok() && history.split(':').take(3).eq(HISTORY.split(':')), "{retry}");
    }
}

async fn check_outbox(release: &str) {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    for upgrade in ["", outbox::SCHEMA] {
        let redis = RedisServer::start().expect("redis-server");
        let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
        let schema = format!("DROP TABLE IF EXISTS idem_outbox; {}", read(release, "outbox.sql"));
        sqlx::raw_sql(sqlx::AssertSqlSafe(schema)).execute(&pool).await.unwrap();
        let load = "INSERT INTO idem_outbox OVERRIDING USER VALUE
                    SELECT * FROM json_populate_recordset(NULL::idem_outbox, $1::json)";
        sqlx::query(load).bind(read(release, "outbox.json")).execute(&pool).await.unwrap();
        sqlx::raw_sql(upgrade).execute(&pool).await.unwrap();
        write_outbox(&pool).await;

        let source = RedisStreams::new(connect(&redis).await, "orders", "billing").await.unwrap();
        let source = source.visibility_timeout(Duration::from_hours(1));
        let published = async {
            let mut messages = Vec::new();
            for _ in 0..4 {
                messages.push(next(&source).await.message);
            }
            for sent in [message("full"), Message::new("").with_id("bare")] {
                let copies = messages.iter().filter(|message| message.id == sent.id);
                assert_eq!(copies.inspect(|copy| assert_carries(copy, &sent)).count(), 2);
            }
        };
        Relay::new(pool, RedisStreamsPublisher::new(connect(&redis).await)).run(published).await.unwrap();
    }
}

#[tokio::test]
async fn stream_entries_of_3193f33_are_retried_delivered_and_redriven() {
    check_stream_entries("3193f33").await;
}

#[tokio::test]
async fn stream_entries_of_37d4830_are_retried_delivered_and_redriven() {
    check_stream_entries("37d4830").await;
}

#[tokio::test]
async fn stream_entries_of_0060c40_are_retried_delivered_and_redriven() {
    check_stream_entries("0060c40").await;
}

#[tokio::test]
async fn stream_entries_of_99ffc32_are_retried_delivered_and_redriven() {
    check_stream_entries("99ffc32").await;
}

#[tokio::test]
async fn stream_entries_of_be8586a_are_retried_delivered_and_redriven() {
    check_stream_entries("be8586a").await;
}

#[tokio::test]
async fn stream_entries_of_2922253_are_retried_delivered_and_redriven() {
    check_stream_entries("2922253").await;
}

#[tokio::test]
async fn stream_entries_of_8e63eae_are_retried_delivered_and_redriven() {
    check_stream_entries("8e63eae").await;
}

#[tokio::test]
async fn stream_keys_and_fields_of_3193f33_are_still_written() {
    check_stream_fields("3193f33").await;
}

#[tokio::test]
async fn stream_keys_and_fields_of_37d4830_are_still_written() {
    check_stream_fields("37d4830").await;
}

#[tokio::test]
async fn stream_keys_and_fields_of_0060c40_are_still_written() {
    check_stream_fields("0060c40").await;
}

#[tokio::test]
async fn stream_keys_and_fields_of_99ffc32_are_still_written() {
    check_stream_fields("99ffc32").await;
}

#[tokio::test]
async fn stream_keys_and_fields_of_be8586a_are_still_written() {
    check_stream_fields("be8586a").await;
}

#[tokio::test]
async fn stream_keys_and_fields_of_2922253_are_still_written() {
    check_stream_fields("2922253").await;
}

#[tokio::test]
async fn stream_keys_and_fields_of_8e63eae_are_still_written() {
    check_stream_fields("8e63eae").await;
}

#[tokio::test]
async fn the_outbox_of_3193f33_works_before_and_after_the_schema_upgrade() {
    check_outbox("3193f33").await;
}

#[tokio::test]
async fn the_outbox_of_37d4830_works_before_and_after_the_schema_upgrade() {
    check_outbox("37d4830").await;
}

#[tokio::test]
async fn the_outbox_of_0060c40_works_before_and_after_the_schema_upgrade() {
    check_outbox("0060c40").await;
}

#[tokio::test]
async fn the_outbox_of_99ffc32_works_before_and_after_the_schema_upgrade() {
    check_outbox("99ffc32").await;
}

#[tokio::test]
async fn the_outbox_of_be8586a_works_before_and_after_the_schema_upgrade() {
    check_outbox("be8586a").await;
}

#[tokio::test]
async fn the_outbox_of_2922253_works_before_and_after_the_schema_upgrade() {
    check_outbox("2922253").await;
}

#[tokio::test]
async fn the_outbox_of_8e63eae_works_before_and_after_the_schema_upgrade() {
    check_outbox("8e63eae").await;
}
