//! Alarms, policies, missing permissions and lost connections.

use std::cell::Cell;
use std::future::ready;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::poll_immediate;
use idem_queue::{History, Message, Publisher, RabbitMq, RabbitMqPublisher, Reason, Source, json};
use lapin::BasicProperties;
use lapin::options::{BasicGetOptions, BasicPublishOptions, BasicRejectOptions};
use test_support::{Direction, Proxy, RabbitMqServer};
use tokio::time::sleep;

use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, Ledger, consumer, numbers};
use crate::{AppError, ms, until};

/// Books `count` messages, of which the first fails once with `error`.
async fn drain(source: RabbitMq, count: usize, error: AppError) {
    let ledger = &Ledger::new();
    let error = &Cell::new(Some(error));
    let handler = json(|n| async move {
        error.take().map_or(Ok(()), Err)?;
        ledger.book(n).await
    });
    consumer(source).run(handler, ledger.handled(count)).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_publish_that_is_cancelled_during_an_alarm_leaves_its_connection_open() {
    let server = RabbitMqServer::start().unwrap();
    Rabbit::connect(&server.url(), "alarm").await.open("").await;
    let connection = dial(&server.url())().await.unwrap();
    let status = connection.status().clone();
    let connection = Mutex::new(Some(connection));
    let connect_once = move || ready(connection.lock().unwrap().take().ok_or("the connection was replaced"));
    let publisher = RabbitMqPublisher::connect(connect_once, "").await.unwrap();
    // The batch exceeds the socket's buffers, so some of its frames are still in lapin when it is cancelled.
    let batch = vec![Message::new(vec![0; 1 << 20]); 40];
    server.control(&["set_vm_memory_high_watermark", "absolute", "1MB"]).unwrap();
    tokio::select! {
        () = async { loop { publisher.publish("alarm", &batch).await.unwrap() } } => {}
        () = async {
            until(async || status.blocked()).await;
            sleep(ms(1000)).await;
        } => {}
    }
    server.control(&["set_vm_memory_high_watermark", "0.6"]).unwrap();
    publisher.publish("alarm", &numbers(1)).await.unwrap();
    assert!(status.connected());
}

#[tokio::test]
async fn retries_survive_a_memory_alarm_and_a_restart() {
    let mut server = RabbitMqServer::start().unwrap();
    let proxy = Proxy::start(server.port()).unwrap();
    let url = format!("amqp://127.0.0.1:{}/%2f", proxy.port());
    for (queue, count) in [("running", 300), ("starting", 30), ("restart", 1)] {
        let broker = Rabbit::connect(&url, queue).await;
        broker.open("").await;
        broker.publish(&numbers(count)).await;
    }
    let running = RabbitMq::connect(dial(&url), "running").await.unwrap();
    let publisher = RabbitMqPublisher::connect(dial(&url), "").await.unwrap();
    server.control(&["set_vm_memory_high_watermark", "absolute", "1MB"]).unwrap();
    // RabbitMQ reports an alarm only to a connection that publishes.
    let witness = dial(&url)().await.unwrap();
    let channel = witness.create_channel().await.unwrap();
    let publish = || {
        channel.basic_publish("".into(), "".into(), BasicPublishOptions::default(), b"1", BasicProperties::default())
    };
    tokio::select! {
        () = until(async || publish().await.is_err()) => panic!("the connection has closed"),
        () = until(async || witness.status().blocked()) => {}
    }
    drain(running, 300, AppError::Failed).await;
    drain(RabbitMq::connect(dial(&url), "starting").await.unwrap(), 29, AppError::Invalid).await;

    let source = started(RabbitMq::connect(dial(&url), "restart").await.unwrap()).await;
    let lost = next(&source).await;
    server.restart().unwrap();
    source.retry(&lost, ms(60_000)).await.unwrap();
    assert!(source.receive(1).await.unwrap().is_empty());
    proxy.retarget(server.port());
    let again = next(&source).await;
    assert_eq!(again.message.id, lost.message.id);
    source.dead_letter(&again, &Reason::unparsable("")).await.unwrap();
    publisher.publish("restart", &numbers(1)).await.unwrap();
}

#[tokio::test]
async fn a_source_waits_for_the_broker_replaces_a_silent_connection_and_closes_without_one() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let url = format!("amqp://127.0.0.1:{}/%2f?heartbeat=2", proxy.port());
    proxy.refuse(true);
    let (source, ()) = tokio::join!(RabbitMq::connect(dial(&url), &broker.queue), async {
        until(async || proxy.connections().refused > 1).await;
        proxy.refuse(false);
    });
    let mut source = started(source.unwrap()).await;
    broker.publish(&numbers(1)).await;
    let lost = next(&source).await;

    let refused = proxy.connections().refused;
    proxy.refuse(true);
    proxy.black_hole(Direction::ToClient, true);
    until(async || source.receive(1).await.unwrap().is_empty() && proxy.connections().refused > refused).await;
    source.ack(&lost).await.unwrap();
    proxy.black_hole(Direction::ToClient, false);
    proxy.refuse(false);
    assert_eq!(next(&source).await.message.id, lost.message.id);

    proxy.refuse(true);
    proxy.cut();
    source.close().await.unwrap();
}

#[tokio::test]
async fn a_delivery_that_fails_after_its_connection_was_lost_is_not_copied() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let url = format!("amqp://127.0.0.1:{}/%2f", proxy.port());
    let mut source = started(RabbitMq::connect(dial(&url), &broker.queue).await.unwrap()).await;
    broker.publish(&numbers(2)).await;
    let mut lost = [next(&source).await, next(&source).await];
    proxy.cut();
    for _ in &lost {
        source.ack(&next(&source).await).await.unwrap();
    }

    source.dead_letter(&lost[0], &Reason::unparsable("")).await.unwrap_err();
    lost[1].history = History::parse("1:1:1").unwrap();
    source.retry(&lost[1], ms(4000)).await.unwrap();
    source.close().await.unwrap();
    assert_eq!((broker.ready(".dead").await, broker.ready(".retry.4000").await), (0, 0));
}

#[tokio::test]
async fn an_expires_policy_does_not_delete_retries() {
    SERVER.control(&["set_policy", "expiring", r"^expiring\.", r#"{"expires": 4000}"#]).unwrap();
    let broker = Rabbit::connect(&SERVER.url(), "expiring").await;
    let source = started(broker.open("").await).await;
    broker.publish(&numbers(8)).await;
    let history = History::parse("1:1:1").unwrap();
    for _ in 0..8 {
        let mut delivery = next(&source).await;
        delivery.history = history;
        source.retry(&delivery, ms(12_000)).await.unwrap();
    }
    sleep(ms(12_000)).await;
    for _ in 0..8 {
        let delivery = next(&source).await;
        assert_eq!((delivery.history, delivery.crashes), (history, 0));
        // The dead-letter queue has expired, and is declared again.
        until(async || source.dead_letter(&delivery, &Reason::unparsable("")).await.is_ok()).await;
    }
}

#[tokio::test]
async fn a_length_limit_does_not_delete_dead_letters() {
    SERVER.control(&["set_policy", "limited", r"^limited\.dead$", r#"{"max-length": 2}"#]).unwrap();
    let broker = Rabbit::connect(&SERVER.url(), "limited").await;
    let source = started(broker.open("").await).await;
    broker.publish(&numbers(8)).await;
    let mut confirmed = 0;
    for _ in 0..8 {
        let written = source.dead_letter(&next(&source).await, &Reason::unparsable("")).await;
        confirmed += usize::from(written.is_ok());
    }
    assert!(confirmed >= 2);
    assert_eq!(broker.ready(".dead").await, confirmed);
}

#[tokio::test]
async fn a_user_who_cannot_publish_is_rejected_by_connect() {
    SERVER.control(&["add_user", "reader", "secret"]).unwrap();
    SERVER.control(&["set_permissions", "reader", ".*", "^$", ".*"]).unwrap();
    let broker = Rabbit::start().await;
    let url = SERVER.url().replace("//", "//reader:secret@");
    let error = RabbitMq::connect(dial(&url), &broker.queue).await.unwrap_err();
    assert!(error.to_string().contains("amq.default"), "{error}");
    let error = RabbitMq::connect(dial(&url.replace("secret", "mistyped")), &broker.queue).await.unwrap_err();
    assert!(error.to_string().contains("ACCESS") && !format!("{error:?}").contains("mistyped"), "{error}");
}

#[tokio::test]
async fn crashes_while_a_retry_waits_count_as_one_at_most() {
    const DELAY_QUEUE: &str = ".retry.4096000";
    let broker = Rabbit::start().await;
    let crash_with_the_retry = async |source: RabbitMq| {
        until(async || broker.ready(DELAY_QUEUE).await == 0).await;
        drop(source);
        until(async || broker.ready(DELAY_QUEUE).await == 1).await;
    };
    let source = started(broker.open("").await).await;
    broker.publish(&numbers(1)).await;
    source.retry(&next(&source).await, Duration::from_hours(1)).await.unwrap();
    crash_with_the_retry(source).await;
    for _ in 0..5 {
        crash_with_the_retry(started(broker.open("").await).await).await;
    }
    // A short delay could end between the crashes. Rejecting the retry returns it to the work queue as its expiry would.
    let channel = broker.connection.create_channel().await.unwrap();
    let waiting = channel.basic_get(format!("{}{DELAY_QUEUE}", broker.queue).into(), BasicGetOptions::default()).await;
    waiting.unwrap().unwrap().reject(BasicRejectOptions { requeue: false }).await.unwrap();

    let mut source = started(broker.open("").await).await;
    let before = next(&source).await.crashes;
    assert!(before <= 1, "{before}");
    // The broker's count is trusted up to three crashes.
    for crashes in 1..=2 {
        // The last delivery is unsettled.
        source.close().await.unwrap();
        source = started(broker.open("").await).await;
        assert_eq!(next(&source).await.crashes, before + crashes);
    }
}

#[tokio::test]
async fn a_shutdown_while_subscribing_leaves_no_connection_behind() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let url = format!("amqp://127.0.0.1:{}/%2f", proxy.port());
    for step in 0..24 {
        let mut source = started(RabbitMq::connect(dial(&url), &broker.queue).await.unwrap()).await;
        sleep(ms(4 * step)).await;
        source.close().await.unwrap();
    }
    until(async || proxy.connections().open == 0).await;
}

/// If the probe is polled late, lapin notices the refusal before the next request, which then fails differently.
#[tokio::test]
async fn the_probe_at_startup_counts_as_no_unroutable_message_and_always_notices_a_refusal() {
    let server = RabbitMqServer::start().unwrap();
    let assert_unroutable = |count: u32| {
        let names = "[messages_unroutable_dropped_total, messages_unroutable_returned_total]";
        let counters = "maps:values(rabbit_global_counters:overview())";
        let check = format!("{count} = lists:sum([maps:get(Name, Map, 0) || Map <- {counters}, Name <- {names}]).");
        server.control(&["eval", &check]).unwrap();
    };
    RabbitMq::connect(dial(&server.url()), "q").await.unwrap();
    assert_unroutable(0);
    let publisher = RabbitMqPublisher::connect(dial(&server.url()), "").await.unwrap();
    publisher.publish("nowhere", &numbers(1)).await.unwrap_err();
    assert_unroutable(1);

    server.control(&["set_permissions", "guest", ".*", "^$", ".*"]).unwrap();
    for pause in [0, 30] {
        let mut connecting = Box::pin(RabbitMq::connect(dial(&server.url()), "q"));
        let error = loop {
            match poll_immediate(&mut connecting).await {
                Some(result) => break result.unwrap_err(),
                None => sleep(ms(pause)).await,
            }
        };
        assert!(error.to_string().contains("amq.default"), "{error}");
    }
}
