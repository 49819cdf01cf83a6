//! Large and harmful rows, and the ways to insert a row.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use idem_queue::outbox::Relay;
use idem_queue::{Message, Publisher, QueueError};
use sqlx::PgPool;
use test_support::postgres::PgBouncer;

use super::Outbox;
use crate::suite::{Broker, numbers, peek};
use crate::{ms, until};

fn oversized() -> Message {
    Message::new("").with_header("large", vec![0; 180_000])
}

/// An oversized message closes its connection for good, which fails every publish in flight.
#[derive(Default)]
struct Fragile(AtomicBool);

impl Publisher for Fragile {
    async fn publish(&self, _: &str, messages: &[Message]) -> Result<(), QueueError> {
        self.0.fetch_or(messages.iter().any(|message| message.header("large").is_some()), Ordering::Relaxed);
        tokio::time::sleep(ms(1)).await;
        if self.is_closed() { Err(QueueError::client("closed")) } else { Ok(()) }
    }

    fn is_closed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[tokio::test]
async fn a_row_that_closes_the_publisher_does_not_fail_the_others_at_each_start() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&[vec![oversized()], numbers(20)].concat()).await;
    for _ in 0..20 {
        let relay = Relay::new(outbox.pool.clone(), Fragile::default());
        if relay.run(until(async || outbox.rows().await == 1)).await.is_ok() {
            break;
        }
        // The restart takes longer than any backoff.
        outbox.execute("UPDATE idem_outbox SET retry_at = retry_at - interval '1 h'").await;
    }
    assert_eq!(outbox.rows().await, 1);
}

#[tokio::test]
async fn the_relay_survives_a_row_that_makes_the_publisher_panic() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&[vec![oversized()], numbers(20)].concat()).await;
    let publish = |batch: &[Message]| {
        assert!(batch.iter().all(|message| message.header("large").is_none()));
        true
    };
    outbox.relay_to(1, publish).await;
    assert!(outbox.postgres.psql("SELECT last_error FROM idem_outbox").unwrap().contains("panicked"));
}

#[tokio::test]
async fn header_arrays_may_start_at_any_index() {
    let Some(outbox) = Outbox::start().await else { return };
    let insert = "INSERT INTO idem_outbox (destination, payload, header_names, header_values)
                  VALUES ('q', '', '[0:0]={a}', '[0:0]={b}')";
    outbox.execute(insert).await;
    outbox.drain().await;
    assert_eq!(peek(outbox.broker.source().await, 1).await[0].header("a"), Some(&b"b"[..]));
}

#[tokio::test]
async fn batches_are_bounded_by_bytes_and_a_larger_row_is_published_alone() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&[vec![oversized(); 7], vec![Message::new(vec![0; 2 << 20]); 2], numbers(3)].concat()).await;
    let sizes = Mutex::new(Vec::new());
    let publish = |batch: &[Message]| {
        sizes.lock().unwrap().push(batch.len());
        true
    };
    outbox.relay_to(0, publish).await;
    assert_eq!(sizes.into_inner().unwrap(), [5, 2, 1, 1, 3]);
}

#[tokio::test]
async fn enqueue_and_the_relay_work_behind_pgbouncer_in_transaction_mode() {
    let Some(mut outbox) = Outbox::start().await else { return };
    let Some(bouncer) = PgBouncer::start_or_skip(&outbox.postgres) else { return };
    let direct = outbox.pool.clone();
    let holds = async |sql| sqlx::query_scalar::<_, bool>(sql).fetch_one(&direct).await.unwrap();
    for options in ["?statement-cache-capacity=0", ""] {
        let url = format!("postgres://postgres@127.0.0.1:{}/postgres{options}", bouncer.port());
        outbox.pool = PgPool::connect(&url).await.unwrap();
        join_all(numbers(40).chunks(1).map(|message| outbox.commit(message))).await;
        outbox.broker.query::<()>("SET q wrong-type").await;
        outbox.relay().run(until(async || holds("SELECT min(failures) > 0 FROM idem_outbox").await)).await.unwrap();
        outbox.broker.query::<()>("DEL q").await;
        let drain = || outbox.relay().run(until(async || holds("SELECT count(*) = 0 FROM idem_outbox").await));
        tokio::try_join!(drain(), drain()).unwrap();
        assert_eq!(outbox.broker.query::<u32>("XLEN q").await, 40);
    }
}

#[tokio::test]
async fn in_the_manuals_setup_for_pgbouncer_the_outbox_shares_a_pool_with_other_queries() {
    let Some(mut outbox) = Outbox::start().await else { return };
    let Some(bouncer) = PgBouncer::as_documented_or_skip(&outbox.postgres) else { return };
    outbox.pool = PgPool::connect(&format!("postgres://postgres@127.0.0.1:{}/postgres", bouncer.port())).await.unwrap();
    let messages = numbers(200);
    let requests = messages.chunks(1).zip(0_i64..).map(async |(message, number)| {
        outbox.commit(message).await;
        let double = sqlx::query_scalar::<_, i64>("SELECT $1::int8 * 2").bind(number);
        assert_eq!(double.fetch_one(&outbox.pool).await.unwrap(), number * 2);
    });
    let all_published = until(async || outbox.broker.query::<u32>("XLEN q").await == 200);
    let (relayed, _) = tokio::join!(outbox.relay().run(all_published), join_all(requests));
    relayed.unwrap();
    assert_eq!(outbox.rows().await, 0);
}

#[tokio::test]
async fn the_documented_insert_preserves_json_in_an_untyped_string() {
    let Some(outbox) = Outbox::start().await else { return };
    let mut docs = include_str!("../../../src/outbox.rs").lines().filter_map(|line| line.strip_prefix("//! "));
    let insert = docs.find(|line| line.starts_with("INSERT INTO idem_outbox")).unwrap();
    let json = r#"{"path":"C:\\new\\café"}"#;
    outbox.execute(&format!("PREPARE documented AS {insert}; EXECUTE documented('q', '{json}')")).await;
    outbox.drain().await;
    assert_eq!(peek(outbox.broker.source().await, 1).await[0].payload, json);
}

#[tokio::test]
async fn rows_that_fail_in_one_round_each_get_their_own_error_and_backoff() {
    struct Naming;

    impl Publisher for Naming {
        async fn publish(&self, destination: &str, _: &[Message]) -> Result<(), QueueError> {
            Err(QueueError::client(format!("no {destination}")))
        }
    }

    let Some(outbox) = Outbox::start().await else { return };
    let insert = "INSERT INTO idem_outbox (destination, payload, failures)
                  SELECT chr(97 + n % 3), '', n % 3 / 2 * 9 FROM generate_series(1, 60) n";
    outbox.execute(insert).await;
    Relay::new(outbox.pool.clone(), Naming).run(async {}).await.unwrap();
    // A delay is random, up to a second after the first failure and up to a minute after the tenth.
    let rows = "SELECT destination, right(last_error, 4), failures, max(retry_at) > now() + interval '2 s'
                FROM idem_outbox GROUP BY 1, 2, 3 ORDER BY 1";
    assert_eq!(outbox.postgres.psql(rows).unwrap(), "a|no a|1|f\nb|no b|1|f\nc|no c|10|t");
}
