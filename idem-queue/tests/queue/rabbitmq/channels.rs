//! Refusals, each of which closes a channel.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use idem_queue::{History, Message, Publisher, RabbitMq, RabbitMqPublisher, Reason, Source};
use lapin::options::BasicQosOptions;
use test_support::Proxy;
use tokio::time::{advance, pause, resume, timeout};

use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, numbers};
use crate::{ms, until};

fn url(proxy: &Proxy, user: &str, channel_max: u16) -> String {
    format!("amqp://{user}@127.0.0.1:{}/%2f?channel_max={channel_max}", proxy.port())
}

async fn skip(seconds: u64) {
    pause();
    advance(Duration::from_secs(seconds)).await;
    resume();
}

#[tokio::test]
async fn refused_messages_fail_no_others_and_use_up_no_channels() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let publisher = RabbitMqPublisher::connect(dial(&url(&proxy, "guest:guest", 24)), "").await.unwrap();
    let forged = [Message::new("").with_header("idem-amqp-user-id", "another user")];
    let refused = Cell::new(0);
    let is_done = || refused.get() == 100;
    let refusing = async {
        while !is_done() {
            let error = publisher.publish(&broker.queue, &forged).await.unwrap_err().to_string();
            assert!(error.contains("user_id"), "{error}");
            refused.update(|count| count + 1);
        }
    };
    let mut confirmed = 0;
    let publishing = async {
        while !is_done() {
            publisher.publish(&broker.queue, &numbers(20)).await.unwrap();
            confirmed += 20;
        }
    };
    tokio::join!(refusing, publishing);
    assert_eq!(broker.ready("").await, confirmed);
    assert_eq!(proxy.connections().accepted, 1);
}

#[tokio::test]
async fn a_connection_whose_channels_are_all_busy_is_not_replaced() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let publisher = RabbitMqPublisher::connect(dial(&url(&proxy, "guest:guest", 2)), "").await.unwrap();
    let messages = numbers(1);
    join_all((0..8).map(|_| publisher.publish(&broker.queue, &messages))).await;
    publisher.publish(&broker.queue, &messages).await.unwrap();
    assert_eq!(proxy.connections().accepted, 1);
}

#[tokio::test]
async fn an_old_refusal_does_not_fail_a_later_request() {
    // Declaring the queues begins with refusals, because they are missing.
    let broker = Rabbit::connect(&format!("{}?channel_max=32", SERVER.url()), "old refusals").await;
    let source = broker.open("").await;
    for _ in 0..70 {
        assert_eq!(source.count_dead_letters().await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_subscription_outlives_more_refusals_than_its_connection_has_channels() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let source = RabbitMq::connect(dial(&url(&proxy, "guest:guest", 40)), &broker.queue).await.unwrap();
    let mut source = started(source).await;
    broker.publish(&numbers(1)).await;
    let held = next(&source).await;
    broker.delete(".dead").await;
    for _ in 0..100 {
        source.count_dead_letters().await.unwrap_err();
    }
    // This would fail if the delivery's connection had closed.
    until(async || source.dead_letter(&held, &Reason::unparsable("")).await.is_ok()).await;
    until(async || matches!(source.count_dead_letters().await, Ok(1))).await;
    source.close().await.unwrap();
    drop(source);
    until(async || proxy.connections().open == 0).await;
}

#[tokio::test]
async fn a_user_who_cannot_read_the_delay_queues_or_declare_any_uses_up_no_connection() {
    SERVER.control(&["add_user", "narrow", "secret"]).unwrap();
    SERVER.control(&["set_permissions", "narrow", "^narrow$|retry.250$", ".*", "^narrow$"]).unwrap();
    RabbitMq::connect(dial(&SERVER.url()), "narrow").await.unwrap();
    let broker = Rabbit::connect(&SERVER.url(), "narrow").await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let source = started(RabbitMq::connect(dial(&url(&proxy, "narrow:secret", 140)), "narrow").await.unwrap()).await;
    broker.publish(&numbers(2)).await;
    let held = next(&source).await;
    broker.delete(".dead").await;
    let fail = async || {
        let mut delivery = next(&source).await;
        assert_eq!(delivery.crashes, 0);
        source.dead_letter(&held, &Reason::unparsable("")).await.unwrap_err();
        delivery.history = History::parse("1:1:1").unwrap();
        source.retry(&delivery, ms(1)).await.unwrap();
    };
    for _ in 0..150 {
        // The refused requests back off for up to five seconds.
        skip(5).await;
        fail().await;
    }
    broker.open("").await;
    source.dead_letter(&held, &Reason::unparsable("")).await.unwrap();
    assert_eq!(source.count_dead_letters().await.unwrap(), 1);
    assert_eq!(proxy.connections().accepted, 2);
}

#[tokio::test]
async fn a_long_batch_names_the_refusal_that_closed_its_channel() {
    let publisher = RabbitMqPublisher::connect(dial(&SERVER.url()), "missing").await.unwrap();
    let error = publisher.publish("q", &numbers(2000)).await.unwrap_err();
    assert!(error.to_string().contains("no exchange 'missing'"), "{error}");
}

#[tokio::test]
async fn a_source_leaves_a_shared_connection_open_after_refusals() {
    let broker = Rabbit::start().await;
    let shared = Rabbit::connect(&format!("{}?channel_max=16", SERVER.url()), &broker.queue).await;
    let own = shared.connection.create_channel().await.unwrap();
    let source = shared.existing().await;
    broker.delete(".dead").await;
    for _ in 0..40 {
        source.count_dead_letters().await.unwrap_err();
    }
    drop(source);
    for _ in 0..20 {
        own.basic_qos(1, BasicQosOptions::default()).await.unwrap();
    }
}

#[tokio::test]
async fn publishes_share_a_refused_login_instead_of_waiting_for_their_own() {
    SERVER.control(&["add_user", "rotated", "secret"]).unwrap();
    SERVER.control(&["set_permissions", "rotated", ".*", ".*", ".*"]).unwrap();
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let publisher = RabbitMqPublisher::connect(dial(&url(&proxy, "rotated:secret", 8)), "").await.unwrap();
    SERVER.control(&["change_password", "rotated", "other"]).unwrap();
    proxy.cut();
    let is_refused = async || publisher.publish("q", &numbers(1)).await.unwrap_err().to_string().contains("ACCESS");
    until(is_refused).await;
    let results = timeout(ms(60_000), join_all((0..100).map(|_| is_refused()))).await.unwrap();
    assert_eq!(results, [true; 100]);
    assert!(proxy.connections().accepted < 50);
}
