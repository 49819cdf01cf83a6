//! A publisher replaces a connection that is closed or silent, and keeps a healthy one.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::try_join_all;
use idem_queue::{Message, Publisher, RedisStreamsPublisher};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{AsyncConnectionConfig, Client, Cmd, Pipeline, RedisFuture, RedisResult, Value};
use test_support::{Direction, Proxy, RedisServer};
use tokio::time::{advance, pause, resume, sleep, timeout};

use super::Streams;
use super::outages::connector;
use crate::log::Log;
use crate::suite::{Broker, numbers};
use crate::{ms, until};

type Connected = RedisStreamsPublisher<MultiplexedConnection>;

/// Long enough for the next publish to check its connection.
const QUIET: Duration = ms(1100);
/// How long a caller waits before it cancels its publish.
const PATIENCE: Duration = ms(3000);

async fn open(url: &str) -> Connected {
    RedisStreamsPublisher::connect(connector(url)).await.unwrap()
}

async fn open_with(url: &str, config: AsyncConnectionConfig) -> Connected {
    let client = Client::open(url).unwrap();
    let connect = move || {
        let client = client.clone();
        let config = config.clone();
        async move { client.get_multiplexed_async_connection_with_config(&config).await }
    };
    RedisStreamsPublisher::connect(connect).await.unwrap()
}

async fn start() -> (Streams, Proxy, Connected) {
    let broker = Streams::start().await;
    let proxy = Proxy::start(broker.server.port()).unwrap();
    let publisher = open(&proxy.url()).await;
    (broker, proxy, publisher)
}

fn length(server: &RedisServer) -> i64 {
    server.command(&["XLEN", "q"]).unwrap().int().unwrap()
}

/// Waits until the client has noticed that its connection is closed, and then for a quiet period.
async fn closed_and_quiet(proxy: &Proxy) {
    until(async || proxy.connections().open == 0).await;
    sleep(QUIET).await;
}

/// Stops the clock until the result is dropped. A blocking task keeps tokio from advancing it during a request.
fn stop_clock() -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv_timeout(ms(60_000)));
    pause();
    guard
}

#[tokio::test]
async fn a_connection_that_redis_closed_for_being_idle_fails_no_publish() {
    let log = Log::capture();
    let server = RedisServer::builder().option("timeout", "1").start().unwrap();
    let proxy = Proxy::start(server.port()).unwrap();
    let publisher = open(&proxy.url()).await;
    for count in 1..=2 {
        closed_and_quiet(&proxy).await;
        publisher.publish("q", &numbers(1)).await.unwrap();
        assert_eq!(length(&server), count);
    }
    assert!(!log.text().contains("WARN"), "{}", log.text());
}

#[tokio::test]
async fn a_restart_during_a_quiet_period_fails_no_publish() {
    let server = RedisServer::start().unwrap();
    let publisher = open(&server.url()).await;
    publisher.publish("q", &numbers(2)).await.unwrap();
    server.restart().unwrap();
    sleep(QUIET).await;
    publisher.publish("q", &numbers(2)).await.unwrap();
    assert_eq!(length(&server), 4);
}

async fn assert_silence_is_noticed(response_timeout: Option<Duration>) {
    let log = Log::capture();
    let server = RedisServer::start().unwrap();
    let old_path = Proxy::start(server.port()).unwrap();
    let gateway = Proxy::start(old_path.port()).unwrap();
    let config = AsyncConnectionConfig::new().set_response_timeout(response_timeout);
    let publisher = open_with(&gateway.url(), config).await;
    old_path.black_hole(Direction::ToServer, true);
    gateway.retarget(server.port());

    let mut cancelled = 0;
    while timeout(PATIENCE, publisher.publish("q", &numbers(1))).await.is_err() {
        cancelled += 1;
        assert!(cancelled < 8, "the connection was not replaced");
    }
    assert_eq!(length(&server), 1);
    assert!(log.text().contains("Redis did not reply in time"), "{}", log.text());

    // The old connection is closed in the end, although its last request is lost. A black hole would hide the close.
    sleep(ms(2000)).await;
    old_path.black_hole(Direction::ToServer, false);
    pause();
    sleep(Duration::from_mins(15)).await;
    resume();
    until(async || gateway.connections().open == 1).await;
}

#[tokio::test]
async fn a_silent_connection_is_replaced_although_every_caller_gives_up() {
    assert_silence_is_noticed(None).await;
}

#[tokio::test]
async fn a_silent_connection_with_its_own_timeout_is_replaced_too() {
    assert_silence_is_noticed(Some(ms(5000))).await;
}

#[tokio::test]
async fn a_silent_connection_is_replaced_once_new_connections_work_again() {
    let server = RedisServer::start().unwrap();
    let old_path = Proxy::start(server.port()).unwrap();
    let gateway = Proxy::start(old_path.port()).unwrap();
    let publisher = open(&gateway.url()).await;
    old_path.black_hole(Direction::ToServer, true);
    sleep(QUIET).await;
    give_up_on(4, &publisher).await;

    gateway.retarget(server.port());
    until(async || timeout(PATIENCE, publisher.publish("q", &numbers(1))).await.is_ok()).await;
    assert_eq!(length(&server), 1);
}

#[tokio::test]
async fn the_replacement_of_a_silent_connection_is_open_before_the_next_publish() {
    let log = Log::capture();
    let server = RedisServer::start().unwrap();
    let old_path = Proxy::start(server.port()).unwrap();
    let gateway = Proxy::start(old_path.port()).unwrap();
    let publisher = open(&gateway.url()).await;
    old_path.black_hole(Direction::ToServer, true);
    gateway.retarget(server.port());
    sleep(QUIET).await;
    give_up_on(1, &publisher).await;
    until(async || log.text().contains("Redis did not reply in time")).await;

    // From now on, no new connection gets a reply.
    gateway.retarget(old_path.port());
    publisher.publish("q", &numbers(1)).await.unwrap();
    assert_eq!(length(&server), 1);
}

#[tokio::test]
async fn a_message_whose_reply_is_lost_is_appended_once() {
    let (broker, proxy, publisher) = start().await;
    sleep(QUIET).await;
    proxy.black_hole(Direction::ToClient, true);
    let message = numbers(1);
    let losing_the_reply = async {
        until(async || length(&broker.server) == 1).await;
        proxy.cut();
        proxy.black_hole(Direction::ToClient, false);
    };
    let (result, ()) = tokio::join!(publisher.publish("q", &message), losing_the_reply);
    result.unwrap_err();
    publisher.publish("other", &message).await.unwrap();
    assert_eq!(length(&broker.server), 1);
}

#[tokio::test]
async fn concurrent_publishes_keep_their_order_after_a_quiet_period() {
    // With more, the futures could use up their task's budget, and tokio would then wake them in another order.
    let count = 40;
    for is_closed in [false, true] {
        let (broker, proxy, publisher) = start().await;
        if is_closed {
            proxy.cut();
        }
        sleep(QUIET).await;
        let messages: Vec<_> = (0..count).map(|number| Message::new(number.to_string())).collect();
        try_join_all(messages.chunks(1).map(|message| publisher.publish("q", message))).await.unwrap();

        let entries: Vec<(String, (String, u32))> = broker.query("XRANGE q - +").await;
        let payloads: Vec<_> = entries.into_iter().map(|(_, (_, payload))| payload).collect();
        assert_eq!(payloads, (0..count).collect::<Vec<_>>(), "closed: {is_closed}");
    }
}

#[tokio::test]
async fn publishes_outlast_a_stall_that_follows_a_quiet_period() {
    let (broker, proxy, publisher) = start().await;
    let _clock = stop_clock();
    advance(QUIET).await;
    broker.server.freeze().unwrap();
    let message = numbers(1);
    let late = async {
        advance(ms(6500)).await;
        let thawing = async { broker.server.thaw().unwrap() };
        tokio::join!(biased; publisher.publish("q", &message), thawing).0
    };
    tokio::try_join!(biased; publisher.publish("q", &message), late).unwrap();
    assert_eq!(length(&broker.server), 2);
    assert_eq!(proxy.connections().accepted, 1);
}

#[tokio::test]
async fn a_connection_stays_in_use_after_a_password_change_and_a_cancelled_publish() {
    let broker = Streams::start().await;
    broker.query::<()>("ACL SETUSER app on >old ~* +@all").await;
    let proxy = Proxy::start(broker.server.port()).unwrap();
    let publisher = open(&proxy.url().replace("//", "//app:old@")).await;
    broker.query::<()>("ACL SETUSER app resetpass >new").await;
    sleep(QUIET).await;
    publisher.publish("q", &numbers(1)).await.unwrap();

    sleep(QUIET).await;
    proxy.hold(Direction::ToClient, true);
    timeout(ms(100), publisher.publish("cancelled", &numbers(1))).await.unwrap_err();
    proxy.hold(Direction::ToClient, false);
    // Longer than a connection may be silent.
    sleep(ms(9000)).await;
    publisher.publish("q", &numbers(1)).await.unwrap();
    assert_eq!(length(&broker.server), 2);
    assert_eq!(proxy.connections().accepted, 1);
}

#[tokio::test]
async fn entries_arrive_although_every_reply_comes_after_its_caller_gave_up() {
    let (broker, proxy, publisher) = start().await;
    proxy.delay(Direction::ToClient, ms(4000));
    for _ in 0..6 {
        let _ = timeout(PATIENCE, publisher.publish("q", &numbers(1))).await;
    }
    until(async || length(&broker.server) == 6).await;
    assert_eq!(proxy.connections().accepted, 1);
}

#[tokio::test]
async fn a_user_who_may_only_append_can_publish_and_keeps_the_connection() {
    let broker = Streams::start().await;
    broker.query::<()>("ACL SETUSER app on >secret ~q +xadd").await;
    let proxy = Proxy::start(broker.server.port()).unwrap();
    let publisher = open(&proxy.url().replace("//", "//app:secret@")).await;
    for count in 1..=2 {
        sleep(QUIET).await;
        publisher.publish("q", &numbers(count)).await.unwrap();
    }
    assert_eq!(length(&broker.server), 3);
    assert_eq!(proxy.connections().accepted, 1);
}

#[tokio::test]
async fn a_connection_that_allows_one_request_at_a_time_can_publish_after_a_quiet_period() {
    let server = RedisServer::start().unwrap();
    let config = AsyncConnectionConfig::new().set_response_timeout(None).set_concurrency_limit(1);
    let publisher = open_with(&server.url(), config).await;
    sleep(QUIET).await;
    publisher.publish("q", &numbers(1)).await.unwrap();
    assert_eq!(length(&server), 1);
}

#[tokio::test]
async fn a_healthy_publisher_sends_nothing_extra_whether_it_is_busy_or_quiet() {
    let (_broker, proxy, publisher) = start().await;
    let _clock = stop_clock();
    let before = proxy.received(Direction::ToServer);
    let pauses = [ms(0), ms(900), ms(900), QUIET, ms(60_000), ms(900)];
    for pause in pauses {
        advance(pause).await;
        publisher.publish("q", &[Message::new("")]).await.unwrap();
    }
    let append = redis::cmd("XADD").arg(("q", "*", "payload", "")).get_packed_command();
    assert_eq!(proxy.received(Direction::ToServer) - before, (pauses.len() * append.len()) as u64);
}

/// Counts the commands that a connection is given, including those that it never sends.
#[derive(Clone)]
struct Counting(MultiplexedConnection, Arc<AtomicUsize>);

impl ConnectionLike for Counting {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.req_packed_command(command)
    }

    fn req_packed_commands<'a>(&'a mut self, all: &'a Pipeline, skip: usize, n: usize) -> RedisFuture<'a, Vec<Value>> {
        self.0.req_packed_commands(all, skip, n)
    }

    fn get_db(&self) -> i64 {
        self.0.get_db()
    }
}

#[tokio::test]
async fn only_the_first_publish_after_a_quiet_period_checks_the_connection() {
    let server = RedisServer::start().unwrap();
    let commands = Arc::new(AtomicUsize::new(0));
    let connection = Counting(connector(&server.url())().await.unwrap(), commands.clone());
    let connect = move || std::future::ready(RedisResult::Ok(connection.clone()));
    let publisher = RedisStreamsPublisher::connect(connect).await.unwrap();
    let _clock = stop_clock();
    for (pause, checks) in [(QUIET, 1), (ms(900), 0)] {
        advance(pause).await;
        try_join_all(numbers(10).chunks(1).map(|message| publisher.publish("q", message))).await.unwrap();
        assert_eq!(commands.swap(0, Ordering::Relaxed), 10 + checks);
    }
}

/// Publishes `count` messages in turn, and cancels each publish.
async fn give_up_on(count: u32, publisher: &Connected) {
    for message in numbers(count).chunks(1) {
        timeout(PATIENCE, publisher.publish("q", message)).await.unwrap_err();
    }
}

#[tokio::test]
async fn cancelled_publishes_arrive_after_a_long_stall() {
    let (broker, _proxy, publisher) = start().await;
    sleep(QUIET).await;
    broker.server.freeze().unwrap();
    give_up_on(5, &publisher).await;
    broker.server.thaw().unwrap();
    until(async || length(&broker.server) == 5).await;
}

async fn assert_a_pause_of_writes_keeps_the_connection(response_timeout: Option<Duration>) {
    let log = Log::capture();
    let broker = Streams::start().await;
    let config = AsyncConnectionConfig::new().set_response_timeout(response_timeout);
    let publisher = open_with(&broker.server.url(), config).await;
    sleep(QUIET).await;
    broker.query::<()>("CLIENT PAUSE 600000 WRITE").await;
    give_up_on(6, &publisher).await;
    assert!(!log.text().contains("Redis did not reply in time"), "{}", log.text());

    broker.query::<()>("CLIENT UNPAUSE").await;
    until(async || length(&broker.server) == 6).await;
}

#[tokio::test]
async fn a_connection_is_kept_during_a_long_pause_of_writes() {
    assert_a_pause_of_writes_keeps_the_connection(None).await;
}

#[tokio::test]
async fn a_paused_connection_with_its_own_timeout_is_kept_too() {
    assert_a_pause_of_writes_keeps_the_connection(Some(ms(4000))).await;
}

#[tokio::test]
async fn a_replaced_connection_stays_open_although_it_replies() {
    let server = RedisServer::start().unwrap();
    let old_path = Proxy::start(server.port()).unwrap();
    let gateway = Proxy::start(old_path.port()).unwrap();
    let publisher = open(&gateway.url()).await;
    old_path.hold(Direction::ToClient, true);
    gateway.retarget(server.port());
    until(async || timeout(PATIENCE, publisher.publish("q", &numbers(1))).await.is_ok()).await;

    // In a cluster, a reply from one shard says nothing about the messages for the others.
    old_path.hold(Direction::ToClient, false);
    sleep(ms(3000)).await;
    assert_eq!(old_path.connections().open, 1);
}

#[tokio::test]
async fn a_connection_that_cannot_write_does_not_replace_a_slow_one() {
    let log = Log::capture();
    let primary = RedisServer::start().unwrap();
    let replica = RedisServer::start().unwrap();
    replica.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).unwrap();
    let old_path = Proxy::start(primary.port()).unwrap();
    let gateway = Proxy::start(old_path.port()).unwrap();
    let publisher = open(&gateway.url()).await;
    old_path.hold(Direction::ToClient, true);
    gateway.retarget(replica.port());
    sleep(QUIET).await;
    give_up_on(1, &publisher).await;

    let is_replaced = || log.text().contains("Redis did not reply in time");
    until(async || is_replaced() || gateway.connections().accepted == 3).await;
    old_path.hold(Direction::ToClient, false);
    publisher.publish("q", &numbers(1)).await.unwrap();
    assert_eq!(length(&primary), 2);
}

#[tokio::test]
async fn dropping_the_publisher_closes_a_silent_connection() {
    let (_broker, proxy, publisher) = start().await;
    sleep(QUIET).await;
    proxy.black_hole(Direction::ToClient, true);
    timeout(ms(100), publisher.publish("q", &numbers(1))).await.unwrap_err();
    let swallowed = async || proxy.swallowed(Direction::ToClient) > 0;
    until(swallowed).await;
    proxy.black_hole(Direction::ToClient, false);
    drop(publisher);
    until(async || proxy.connections().open == 0).await;
}

#[tokio::test]
async fn a_connection_that_was_closed_after_a_cancelled_publish_fails_no_publish() {
    let (broker, proxy, publisher) = start().await;
    sleep(QUIET).await;
    proxy.hold(Direction::ToClient, true);
    timeout(ms(100), publisher.publish("cancelled", &numbers(1))).await.unwrap_err();
    proxy.cut();
    proxy.hold(Direction::ToClient, false);
    closed_and_quiet(&proxy).await;
    publisher.publish("q", &numbers(1)).await.unwrap();
    assert_eq!(length(&broker.server), 1);
}
