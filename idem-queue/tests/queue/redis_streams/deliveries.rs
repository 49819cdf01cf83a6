//! Which group receives an entry, and what it knows about earlier deliveries.

use std::cell::Cell;

use idem_queue::{Message, Publisher, Reason, RedisStreams, RedisStreamsPublisher, Redrive, Source, json};

use super::{Streams, next};
use crate::suite::{Broker, Ledger, consumer, numbers, peek};
use crate::{ms, until};

async fn reject_next(source: &impl Source) {
    let delivery = next(source).await;
    source.dead_letter(&delivery, &Reason::unparsable("bad")).await.unwrap();
    source.ack(&delivery).await.unwrap();
}

#[tokio::test]
async fn a_redrive_reaches_only_its_group_and_survives_trimming() {
    for (before, after) in [("PING", "PING"), ("XTRIM q MAXLEN 0", "PING"), ("PING", "XTRIM q MAXLEN 0")] {
        let broker = Streams::start().await;
        let ledger = Ledger::new();
        broker.publish(&numbers(9)).await;
        broker.query::<()>("XGROUP CREATE q billing $").await;
        let mut source = broker.open("q", 600_000).await;
        for _ in 0..9 {
            reject_next(&source).await;
        }
        source.close().await.unwrap();
        // 3193f33 did not record the origin.
        broker.query::<()>("XADD q:g:dead * payload 9 idem-dead-reason permanent").await;
        broker.query::<()>(before).await;
        assert_eq!(broker.redrive(usize::MAX).await, 10);
        assert_eq!(broker.query::<redis::Value>("XREADGROUP GROUP billing c STREAMS q >").await, redis::Value::Nil);
        broker.query::<()>(after).await;
        consumer(broker.open("q", 600_000).await).run(json(|n| ledger.book(n)), ledger.handled(10)).await.unwrap();
        ledger.assert_booked_once(10, &broker).await;
        assert_eq!((ledger.calls.get(), broker.query("XLEN q:g:redriven").await), (10, 0));
    }
}

#[tokio::test]
async fn a_dead_letter_names_its_group_and_first_origin() {
    let broker = Streams::start().await;
    broker.query::<()>("XADD q 7-1 payload x").await;
    let source = broker.open("q", 600_000).await;
    for _ in 0..2 {
        reject_next(&source).await;
        let dead = peek(broker.dead_letter_source().await, 1).await.remove(0);
        assert_eq!(dead.header("idem-dead-group"), Some(&b"g"[..]));
        assert_eq!(dead.header("idem-dead-origin"), Some(&b"q/7-1"[..]));
        assert_eq!(source.redrive_with(Redrive::new()).await.unwrap().total_selected(), 1);
    }
    assert_eq!(next(&source).await.message, Message::new("x"));
}

#[tokio::test]
async fn crashes_are_counted_since_the_last_retry_or_redrive() {
    let broker = Streams::start().await;
    broker.publish(&numbers(1)).await;
    for is_redriven in [false, true] {
        for (index, crashes) in [0, 1, 2, 0, 1].into_iter().enumerate() {
            let source = broker.open("q", 100).await;
            let delivery = next(&source).await;
            assert_eq!((delivery.crashes, delivery.is_first), (crashes, index == 0 && !is_redriven));
            drop(delivery);
            // A lost reply is not a crash.
            let delivery = next(&source).await;
            assert_eq!((delivery.crashes, delivery.is_first), (crashes, false));
            if crashes == 2 {
                source.retry(&delivery, ms(300)).await.unwrap();
            }
        }
        reject_next(&broker.open("q", 100).await).await;
        assert_eq!(broker.redrive(1).await, 1);
    }
}

#[tokio::test]
async fn an_entry_that_waits_for_a_suspect_is_not_redelivered() {
    let broker = Streams::start().await;
    let ledger = &Ledger::new();
    let started = &Cell::new(0);
    let source = broker.source().await;
    let rival = broker.source().await;
    for line in [
        "XADD q 1-0 payload 0",
        "XADD q 2-0 payload 1",
        "XREADGROUP GROUP g crashed STREAMS q >",
        "XCLAIM q g crashed 0 1-0 2-0 TIME 1 RETRYCOUNT 2 JUSTID",
    ] {
        broker.query::<()>(line).await;
    }
    // The first handler runs alone for five seconds, which exceeds the visibility timeout.
    let handler = json(|n| async move {
        started.update(|count| count + 1);
        until(async || started.get() == 2).await;
        ledger.book(n).await
    });
    let compete = async {
        until(async || started.get() > 0).await;
        while ledger.calls.get() < 2 {
            assert!(rival.receive(16).await.unwrap().is_empty());
        }
    };
    consumer(source).run(handler, compete).await.unwrap();
    ledger.assert_booked_once(2, &broker).await;
}

#[tokio::test]
async fn no_message_of_a_batch_overtakes_one_that_failed() {
    for acl in ["+multi", "-multi"] {
        let broker = Streams::start().await;
        broker.query::<()>(&format!("ACL SETUSER default {acl}")).await;
        let publisher = RedisStreamsPublisher::new(broker.connection.clone());
        publisher.publish("q", &numbers(2)).await.unwrap();
        // Redis is out of memory only while it holds the large request.
        broker.query::<()>("CONFIG SET maxmemory 8mb").await;
        let large = (0..1000).fold(Message::new(""), |message, _| message.with_header("part", vec![0; 10_000]));
        let batch = [large, Message::new("later")];
        assert!(publisher.publish("q", &batch).await.unwrap_err().to_string().contains("maxmemory"));
        assert_eq!(broker.query::<u32>("XLEN q").await, 2, "{acl}");
    }
}

#[tokio::test]
async fn the_payload_field_can_be_chosen() {
    let broker = Streams::start().await;
    let publisher = |field| RedisStreamsPublisher::new(broker.connection.clone()).payload_field(field);
    let open = async |field| RedisStreams::new(broker.connection.clone(), "q", "g").await.unwrap().payload_field(field);
    let message = Message::new("7").with_header("payload", "other");
    broker.query::<()>("XADD q * payload other data 7").await;
    publisher("data").publish("q", std::slice::from_ref(&message)).await.unwrap();
    let source = open("data").await;
    reject_next(&source).await;
    source.redrive_with(Redrive::new()).await.unwrap();
    assert_eq!(peek(source, 2).await, [message.clone(), message]);
    assert!(open("idem-id").await.start(1).await.is_err());
    assert!(publisher("idem-id").publish("q", &numbers(1)).await.is_err());
}
