//! What `enqueue` refuses, without aborting the caller's transaction.

use idem_queue::Message;
use idem_queue::outbox::enqueue;
use sqlx::Executor as _;

use super::Outbox;

#[tokio::test]
async fn enqueue_needs_a_transaction_and_accepts_a_plain_begin() {
    let Some(outbox) = Outbox::start().await else { return };
    let message = Message::new("order");
    let mut connection = outbox.pool.acquire().await.unwrap();
    for (ending, rows) in [("ROLLBACK", 0), ("COMMIT", 1)] {
        let error = enqueue(&mut connection, "q", &message).await.unwrap_err();
        assert!(error.to_string().contains("needs an open transaction"), "{error}");
        connection.execute("BEGIN").await.unwrap();
        enqueue(&mut connection, "q", &message).await.unwrap();
        connection.execute(ending).await.unwrap();
        assert_eq!(outbox.rows().await, rows);
    }
}

#[tokio::test]
async fn a_nul_is_refused_in_text_and_accepted_in_bytes() {
    let Some(outbox) = Outbox::start().await else { return };
    let message = || Message::new("\0").with_key("\0").with_header("value", "\0");
    let mut tx = outbox.pool.begin().await.unwrap();
    for (destination, message) in
        [("q\0", message()), ("q", message().with_id("a\0b")), ("q", message().with_header("\0", ""))]
    {
        let error = enqueue(&mut tx, destination, &message).await.unwrap_err();
        assert!(error.to_string().contains("without NUL"), "{error}");
    }
    enqueue(&mut tx, "q", &message()).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(outbox.rows().await, 1);
}

#[cfg(feature = "rdkafka")]
#[tokio::test]
async fn a_tombstone_is_refused_unless_it_has_been_given_a_payload() {
    use rdkafka::ClientConfig;
    use rdkafka::mocking::MockCluster;
    use rdkafka::producer::{FutureProducer, FutureRecord};

    let Some(outbox) = Outbox::start().await else { return };
    test_support::keep_openssl_at_exit();
    let cluster = MockCluster::new(1).unwrap();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers());
    for topic in ["q", "q.dead"] {
        cluster.create_topic(topic, 1, 1).unwrap();
    }
    let producer: FutureProducer = config.create().unwrap();
    producer.send(FutureRecord::<_, [u8]>::to("q").key("deleted"), None).await.unwrap();
    let source = idem_queue::Kafka::new(config.set("group.id", "g"), "q").unwrap();
    let mut message = crate::suite::peek(source, 1).await.remove(0);

    let mut tx = outbox.pool.begin().await.unwrap();
    let error = enqueue(&mut tx, "q", &message).await.unwrap_err();
    assert!(error.to_string().contains("tombstone"), "{error}");
    message.payload = "restored".into();
    enqueue(&mut tx, "q", &message).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(outbox.rows().await, 1);
}
