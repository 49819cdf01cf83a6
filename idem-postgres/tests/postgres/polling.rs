//! Calls that are rarely polled, as in a slow loop over a buffered stream.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use idem::postgres::PostgresStore;
use idem::store::conformance::Intent;
use idem::store::{Store, StoreErrorKind};
use idem::{Engine, Error, ErrorKind, Fallback, Outcome, Policy, ProviderReply};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use test_support::{Direction, Proxy};
use tokio::sync::Notify;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

use crate::connections::burst;
use crate::support::{Db, eventually, ship, url};

/// The default store timeout.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a pool whose `size` connections are open and idle.
pub(crate) async fn open_pool(link: &Proxy, size: u32) -> PgPool {
    let options = PgPoolOptions::new().max_connections(size).test_before_acquire(false);
    let pool = options.connect_lazy(&url(link.port())).expect("a valid URL");
    try_join_all((0..size).map(|_| pool.acquire())).await.expect("the connections open");
    until_idle(&pool).await;
    pool
}

pub(crate) async fn until_idle(pool: &PgPool) {
    eventually("every connection is idle", async || pool.num_idle() == pool.size() as usize).await;
}

/// Polls `future` once, so that it sends its first request.
pub(crate) fn start<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(future.as_mut().now_or_never().is_none());
    future
}

/// Makes requests wait for the connections of a pool of three.
async fn contend(engine: &Engine) {
    let identity = Intent::new().identity;
    let _ = timeout(TIMEOUT / 5, join_all([engine.inspect(&identity), engine.inspect(&identity)])).await;
}

/// Loses the first requests of enough calls to fill the pool, and does not poll them again until others have succeeded.
async fn assert_others_recover(engine: impl FnOnce(PostgresStore) -> Engine) {
    let Some(db) = Db::start(&[]).await else { return };
    let link = Proxy::start(db.server.port()).expect("a proxy");
    let pool = open_pool(&link, 8).await;
    let engine = engine(PostgresStore::with_pool(pool.clone()).expect("enough connections"));
    eventually("the order has shipped", async || ship(&engine, "shipped").await.is_ok()).await;
    until_idle(&pool).await;

    link.black_hole(Direction::ToServer, true);
    let _late = start(join_all((0..8).map(async |order| ship(&engine, &order.to_string()).await)));
    sleep(Duration::from_millis(300)).await;
    link.black_hole(Direction::ToServer, false);

    let replays = async || ship(&engine, "shipped").await.is_ok_and(|outcome| outcome.is_replayed());
    eventually("a duplicate is replayed", replays).await;
    eventually("new calls succeed", async || burst(&engine).await).await;
}

#[tokio::test]
async fn calls_that_are_not_polled_give_up_their_silent_connections() {
    assert_others_recover(Engine::new).await;
}

#[tokio::test]
async fn silent_connections_are_given_up_with_group_commit() {
    assert_others_recover(|store| Engine::new(store.group_commit())).await;
}

#[tokio::test]
async fn silent_connections_are_given_up_behind_a_cache() {
    assert_others_recover(|store| Engine::new(idem::CachedStore::new(store, 1 << 20, TIMEOUT))).await;
}

#[tokio::test]
async fn silent_connections_of_a_fallback_are_given_up() {
    let builder = Engine::builder(idem::MemoryStore::new());
    assert_others_recover(|store| builder.fallback(Fallback::new().store(store)).build().unwrap()).await;
}

/// Any other error would change how the engine retries, and whether it infers an outage.
#[tokio::test]
async fn a_late_caller_sees_the_same_timeout_as_a_prompt_one() {
    let Some(db) = Db::start(&[]).await else { return };
    // After four abandoned writes, the next one first waits for the store's own query about them.
    for abandoned in [0, 4] {
        let link = Proxy::start(db.server.port()).unwrap();
        let pool = open_pool(&link, 3).await;
        let store = PostgresStore::with_pool(pool.clone()).unwrap();
        for _ in 0..abandoned {
            link.cut();
            store.claim(&Intent::new().claim()).await.unwrap_err();
            drop(pool.acquire().await);
            until_idle(&pool).await;
        }
        let engine = Engine::new(store);
        link.black_hole(Direction::ToServer, true);
        let late = start(ship(&engine, "late"));
        sleep(TIMEOUT * 3 / 2).await;
        contend(&engine).await;
        let error = late.await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Ambiguous), "{error:?}");
        assert!(anyhow::Error::new(error).root_cause().is::<Elapsed>());
    }
}

#[tokio::test]
async fn a_late_caller_keeps_a_slow_reply_while_no_other_request_waits() {
    let Some(db) = Db::start(&[]).await else { return };
    let link = Proxy::start(db.server.port()).unwrap();
    let pool = open_pool(&link, 3).await;
    let engine = Engine::new(PostgresStore::with_pool(pool.clone()).unwrap());
    contend(&engine).await;
    eventually("the order has shipped", async || ship(&engine, "shipped").await.is_ok()).await;
    until_idle(&pool).await;

    link.hold(Direction::ToClient, true);
    let late = start(ship(&engine, "shipped"));
    sleep(TIMEOUT * 2).await;
    link.hold(Direction::ToClient, false);
    until_idle(&pool).await;
    assert!(late.now_or_never().expect("the reply is waiting").unwrap().is_replayed());
}

#[tokio::test]
async fn a_large_result_keeps_crossing_a_slow_link_while_its_call_is_not_polled() {
    const BYTES: usize = 200_000;
    let Some(db) = Db::start(&[]).await else { return };
    let link = Proxy::start(db.server.port()).unwrap();
    let pool = open_pool(&link, 3).await;
    let store = PostgresStore::with_pool(pool.clone()).unwrap();
    let engine = Engine::builder(store).store_timeout(TIMEOUT * 2).build().unwrap();
    eventually("calls succeed", async || burst(&engine).await).await;

    let finished = Notify::new();
    let mut call = pin!(engine.operation("reports.build").key("large").run(async |_| {
        until_idle(&pool).await;
        link.hold(Direction::ToServer, true);
        finished.notify_one();
        Ok::<Outcome<String>, Error>("x".repeat(BYTES).into())
    }));
    tokio::select! {
        biased;
        result = &mut call => panic!("the call has ended early: {:?}", result.err()),
        () = finished.notified() => {}
    }
    sleep(TIMEOUT * 3).await;
    contend(&engine).await;
    link.hold(Direction::ToServer, false);
    until_idle(&pool).await;
    let outcome = call.now_or_never().expect("the reply is waiting").unwrap();
    assert!(outcome.is_recorded());
}

#[tokio::test]
async fn a_request_keeps_its_connection_until_its_own_deadline() {
    let Some(db) = Db::start(&[]).await else { return };
    let link = Proxy::start(db.server.port()).unwrap();
    let store = PostgresStore::with_pool(open_pool(&link, 3).await).unwrap();
    // A claim gets ten more seconds if it may have to transfer such a result.
    let engine = Engine::builder(store).policy(Policy::new().max_result(100 << 20)).build().unwrap();
    link.hold(Direction::ToClient, true);
    let _claim = start(ship(&engine, "slow"));
    sleep(TIMEOUT * 3 / 2).await;
    contend(&engine).await;
    assert_eq!(link.connections().accepted, 3, "a waiting request has taken the claim's place");
}

#[tokio::test]
async fn a_request_without_an_engine_has_no_deadline() {
    let Some(db) = Db::start(&[]).await else { return };
    let link = Proxy::start(db.server.port()).unwrap();
    let pool = open_pool(&link, 3).await;
    let mut store = PostgresStore::with_pool(pool).unwrap();
    store.set_timeout(TIMEOUT / 10);
    link.delay(Direction::ToClient, TIMEOUT / 2);
    // The third request waits while the others outlast the store's timeout.
    let release = async |intent: Intent| store.release(&intent.release(&intent.claim(), None)).await;
    try_join_all((0..3).map(|_| release(Intent::new()))).await.unwrap();
}

/// Before each poll of the payment, lookups that are never read get ahead of it, so that each of its tries is shed.
#[tokio::test]
async fn unread_replies_do_not_make_a_provider_key_give_up_on_a_busy_pool() {
    let store_timeout = TIMEOUT * 3;
    let Some(db) = Db::start(&[]).await else { return };
    let link = Proxy::start(db.server.port()).unwrap();
    let store = PostgresStore::with_pool(open_pool(&link, 3).await).unwrap();
    let engine = Engine::builder(store).store_timeout(store_timeout).build().unwrap();
    let other = Intent::new().identity;

    let payment = engine.operation("payments.charge").key("order").run(async |attempt| {
        link.delay(Direction::ToClient, Duration::from_millis(60));
        let charge = async |_| Ok::<(), Error>(());
        let mut charge = pin!(attempt.with_stable_provider_key("charge", charge, |_| ProviderReply::Unknown));
        let mut unread = Vec::new();
        // In an outage, the request gives up after three timeouts.
        let until = Instant::now() + store_timeout * 5;
        while Instant::now() < until {
            unread.extend((0..8).map(|_| start(engine.inspect(&other))));
            if let Some(result) = charge.as_mut().now_or_never() {
                return result;
            }
            sleep(store_timeout * 2 / 5).await;
        }
        charge.await
    });
    payment.await.unwrap();
}
