//! Consumer groups that are created, deleted, lost or restored.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use futures_util::FutureExt;
use idem_queue::{QueueError, Reason, RedisStreams, Redrive, Source, json};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{Cmd, Pipeline, RedisFuture, Value, cmd};
use test_support::{Proxy, RedisServer};
use tokio::time::sleep;

use super::outages::connector;
use super::{Streams, connect};
use crate::suite::{Broker, Ledger, consumer, next, numbers, peek};
use crate::{ms, until};

async fn open(url: &str, reconnects: bool, start: &str) -> Result<RedisStreams<MultiplexedConnection>, QueueError> {
    if reconnects {
        RedisStreams::connect_at(connector(url), "q", "g", start).await
    } else {
        RedisStreams::new_at(connect(url).await, "q", "g", start).await
    }
}

#[tokio::test]
async fn a_deleted_group_stops_its_consumers_until_it_is_created_again() {
    for (reconnects, is_idle) in [(true, false), (true, true), (false, false)] {
        let broker = Streams::start().await;
        let ledger = &Ledger::new();
        let url = &broker.server.url();
        let mut source = open(url, reconnects, "0").await.unwrap();
        broker.publish(&numbers(50)).await;
        if is_idle {
            consumer(source).run(json(|n| ledger.book(n)), ledger.handled(50)).await.unwrap();
            source = open(url, reconnects, "0").await.unwrap();
        }
        let destroy = async {
            ledger.handled(50).await;
            broker.query::<()>("XGROUP DESTROY q g").await;
            until(async || ledger.calls.get() > 50).await;
        };
        let stopped = consumer(source).run(json(|n| ledger.book(n)), destroy).await.unwrap_err();
        let restarted = open(url, reconnects, "0").await.unwrap_err();
        assert!([stopped, restarted].iter().all(|error| error.to_string().contains("XGROUP CREATE")));

        broker.query::<()>("XGROUP CREATE q g $").await;
        broker.query::<()>("XADD q * payload 50").await;
        let source = open(url, reconnects, "0").await.unwrap();
        consumer(source).run(json(|n| ledger.book(n)), ledger.handled(51)).await.unwrap();
        assert_eq!(ledger.calls.get(), 51);
        ledger.assert_booked_once(51, &broker).await;
    }
}

#[tokio::test]
async fn a_deleted_group_is_noticed_by_a_consumer_that_never_saw_its_entries() {
    let broker = Streams::start().await;
    let url = &broker.server.url();
    let mut busy = open(url, true, "0").await.unwrap();
    let idle = open(url, true, "0").await.unwrap();
    broker.publish(&numbers(2)).await;
    next(&busy).await;
    next(&busy).await;
    busy.close().await.unwrap();
    broker.query::<()>("XTRIM q MAXLEN 1").await;
    broker.query::<()>("XGROUP DESTROY q g").await;
    assert!(open(url, true, "0").await.unwrap_err().to_string().contains(r#"XGROUP CREATE "q" "g""#));
    until(async || idle.receive(1).await.inspect(|received| assert!(received.is_empty())).is_err()).await;

    broker.query::<()>("DEL q").await;
    broker.query::<()>("XADD q 9999999999999-0 payload new").await;
    assert_eq!(next(&open(url, true, "0").await.unwrap()).await.message.payload, "new");
}

#[tokio::test]
async fn the_documented_permissions_suffice() {
    let broker = Streams::start().await;
    let ledger = &Ledger::new();
    let (_, docs) = include_str!("../../../src/redis_streams.rs").split_once("The user needs `").unwrap();
    let commands = docs.split('`').next().unwrap().replace("\n///", "");
    broker.query::<()>(&format!("ACL SETUSER worker on >secret ~q ~q:g:* {commands}")).await;
    let url = broker.server.url().replace("//", "//worker:secret@");
    broker.publish(&numbers(1)).await;
    let mut source = open(&url, false, "0").await.unwrap();
    source.retry(&next(&source).await, ms(0)).await.unwrap();
    let delivery = next(&source).await;
    source.dead_letter(&delivery, &Reason::unparsable("")).await.unwrap();
    source.ack(&delivery).await.unwrap();
    assert_eq!(source.redrive_with(Redrive::new()).await.unwrap().total_selected(), 1);
    source.close().await.unwrap();
    consumer(open(&url, false, "0").await.unwrap()).run(json(|n| ledger.book(n)), ledger.handled(1)).await.unwrap();
}

#[tokio::test]
async fn a_lost_stream_is_read_from_its_beginning_even_if_a_producer_returns_first() {
    let broker = Streams::start().await;
    let source = open(&broker.server.url(), true, "$").await.unwrap();
    broker.query::<()>("XADD q 1-0 payload before").await;
    assert_eq!(next(&source).await.message.payload, "before");
    broker.query::<()>("FLUSHALL").await;
    broker.query::<()>("XADD q * payload after").await;
    assert_eq!(next(&source).await.message.payload, "after");
}

#[tokio::test]
async fn the_start_position_applies_only_to_a_new_group() {
    for (start, expected) in [("0", &["1", "2", "3"][..]), ("1-0", &["2", "3"]), ("$", &["3"])] {
        let broker = Streams::start().await;
        broker.query::<()>("XADD q 1-0 payload 1").await;
        broker.query::<()>("XADD q 2-0 payload 2").await;
        open(&broker.server.url(), true, start).await.unwrap();
        broker.query::<()>("XADD q 3-0 payload 3").await;
        let messages = peek(open(&broker.server.url(), false, "$").await.unwrap(), expected.len()).await;
        assert_eq!(messages.iter().map(|message| &message.payload).collect::<Vec<_>>(), expected);
        assert!(matches!(open(&broker.server.url(), true, "latest").await, Err(QueueError::Config(_))));
    }
}

#[tokio::test]
async fn downtime_does_not_make_a_live_consumer_look_crashed() {
    let server = RedisServer::builder().option("appendonly", "yes").option("appendfsync", "always").start().unwrap();
    let proxy = Proxy::start(server.port()).unwrap();
    let open = async |url: &str| open(url, true, "0").await.unwrap().visibility_timeout(ms(6000));
    let mut slow = open(&proxy.url()).await;
    let first_back = open(&server.url()).await;
    for payload in ["finished", "abandoned"] {
        server.accepts(&["XADD", "q", "*", "payload", payload]).unwrap();
    }
    let finished = next(&slow).await;
    let _abandoned = next(&slow).await;
    proxy.refuse(true);
    server.kill().unwrap();
    slow.ack(&finished).await.unwrap();
    sleep(ms(6000)).await;
    server.restart().unwrap();

    let started_later = open(&server.url()).await;
    server.accepts(&["XADD", "q", "*", "payload", "new"]).unwrap();
    let new = next(&first_back).await;
    assert_eq!(new.message.payload, "new");
    for source in [&first_back, &started_later, &first_back, &started_later] {
        assert!(source.receive(16).await.unwrap().is_empty());
    }
    first_back.ack(&new).await.unwrap();
    proxy.refuse(false);
    slow.close().await.unwrap();
    assert_eq!(next(&first_back).await.message.payload, "abandoned");
}

/// Removes the script again after each of the next loads.
#[derive(Clone)]
struct Flushing(MultiplexedConnection, Arc<AtomicU32>);

impl ConnectionLike for Flushing {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        async move {
            let reply = self.0.req_packed_command(command).await;
            let is_load = command.get_packed_command().windows(8).take(32).any(|word| word == b"\r\nLOAD\r\n");
            if is_load && self.1.try_update(Relaxed, Relaxed, |flushes| flushes.checked_sub(1)).is_ok() {
                cmd("SCRIPT").arg("FLUSH").exec_async(&mut self.0).await?;
            }
            reply
        }
        .boxed()
    }

    fn req_packed_commands<'a>(&'a mut self, all: &'a Pipeline, from: usize, n: usize) -> RedisFuture<'a, Vec<Value>> {
        self.0.req_packed_commands(all, from, n)
    }

    fn get_db(&self) -> i64 {
        self.0.get_db()
    }
}

#[tokio::test]
async fn a_script_that_is_flushed_right_after_loading_stops_nothing() {
    for reconnects in [true, false] {
        let broker = Streams::start().await;
        let ledger = Ledger::new();
        let flushes = Arc::new(AtomicU32::new(0));
        let connection = Flushing(broker.connection.clone(), Arc::clone(&flushes));
        let source = if reconnects {
            let connect = move || std::future::ready(Ok::<_, QueueError>(connection.clone()));
            RedisStreams::connect(connect, "q", "g").await
        } else {
            RedisStreams::new(connection, "q", "g").await
        };
        flushes.store(3, Relaxed);
        broker.query::<()>("SCRIPT FLUSH").await;
        broker.publish(&numbers(3)).await;
        consumer(source.unwrap()).run(json(|n| ledger.book(n)), ledger.handled(3)).await.unwrap();
        assert_eq!(flushes.load(Relaxed), 0);
        ledger.assert_booked_once(3, &broker).await;
    }
}
