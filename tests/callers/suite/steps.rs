//! What the list of a caller's steps costs, and how long it lasts.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use idem::admin::{InspectReply, Inspection};
use idem::{Engine, Error, OnConflict, Policy};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::shop::AMPLE;
use crate::stores::Backend;

const RETENTION: Duration = Duration::from_mins(10);

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn engine(backend: &Backend) -> Engine {
    let policy = Policy::new().lease(RETENTION / 2).retention(RETENTION);
    backend.open().policy(policy).store_timeout(AMPLE).build().expect("an engine")
}

async fn charge(engine: &Engine, item: u32, charges: &AtomicU32) -> Result<u32, Error> {
    let call = engine.operation("charge").key(&item).at_most_once();
    Box::pin(call.run(async |_| Ok(charges.fetch_add(1, Relaxed)))).await
}

async fn list(engine: &Engine) -> Option<Inspection> {
    let mut listing = engine.list(Some("idem.steps".into()));
    while let Some(page) = listing.next_page().await.expect("a reply") {
        if let Some(InspectReply::Known(list)) = page.first().map(|found| found.reply) {
            return Some(list);
        }
    }
    None
}

pub(crate) async fn the_list_of_an_abandoned_caller_lasts_for_thirty_more_retentions(backend: &Backend) {
    let (engine, charges) = (engine(backend), AtomicU32::new(0));
    let fulfil = engine.operation("fulfil").key("order").run(async |_| {
        charge(&engine, 0, &charges).await?;
        Err::<(), Failure>("the warehouse is down".into())
    });
    fulfil.await.expect_err("the body fails");
    let ttl = list(&engine).await.and_then(|list| list.expires_in).expect("a list");
    assert!(RETENTION * 30 < ttl && ttl <= RETENTION * 31, "{ttl:?}");
}

pub(crate) async fn a_retry_after_a_crash_writes_its_list_in_batches(backend: &Backend) {
    const STEPS: u32 = 1000;
    let (engine, charges) = (engine(backend), AtomicU32::new(0));
    let fulfil = |policy| engine.operation("fulfil").policy(policy).key("order");

    // This leaves what a killed caller does: the results of its steps, a crashed record and no list.
    let run_step = async |item| _ = charge(&engine, item, &charges).await.expect("a charge");
    stream::iter(0..STEPS).for_each_concurrent(32, run_step).await;
    let has_started = Notify::new();
    let crash = fulfil(Policy::inherit().lease(Duration::from_secs(3))).run(async |_| {
        has_started.notify_one();
        pending::<Result<(), Error>>().await
    });
    tokio::select! {
        result = crash => panic!("{result:?}"),
        () = has_started.notified() => {}
    }

    // Each write of the list adds one to its fencing token.
    let version = async || list(&engine).await.expect("a list").fence.get();
    let retry = fulfil(Policy::inherit().on_conflict(OnConflict::Wait(AMPLE))).run(async |_| {
        let began = Instant::now();
        charge(&engine, 0, &charges).await?;
        let first = version().await;
        for item in 1..=STEPS {
            charge(&engine, item, &charges).await?;
        }
        let writes = version().await - first + 1;
        assert!((11..=13 + 2 * began.elapsed().as_secs()).contains(&writes), "{writes}");
        Ok::<_, Error>(())
    });
    assert_eq!((Box::pin(retry).await, charges.into_inner()), (Ok(()), STEPS + 1));
    assert_eq!(list(&engine).await, None);
}

#[cfg(feature = "all-stores")]
#[tokio::test(start_paused = true)]
async fn under_the_layer_a_list_outlasts_retries_in_new_processes_that_fail_before_the_step() {
    use std::sync::Arc;

    use axum::http::{Request, StatusCode};
    use axum::routing::post;
    use tower::ServiceExt as _;

    for retention in [1, 10, 60, 24 * 60].map(Duration::from_mins) {
        let (store, charges) = (idem::MemoryStore::new(), Arc::new(AtomicU32::new(0)));
        let process = || Engine::builder(store.clone()).policy(Policy::new().retention(retention)).build().unwrap();
        let request = async |reaches_step: bool| {
            let (engine, charges) = (process(), Arc::clone(&charges));
            let layer = idem::http::IdempotencyLayer::shared(&engine).name("api");
            let handler = async move || {
                let is_blocked = reaches_step && charge(&engine, 0, &charges).await.is_err();
                if is_blocked { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::BAD_GATEWAY }
            };
            let app = axum::Router::new().route("/", post(handler)).route_layer(layer);
            let request = Request::post("/").header("idempotency-key", "0123456789abcdef").body(String::new());
            app.oneshot(request.unwrap()).await.unwrap().status()
        };
        assert_eq!(request(true).await, StatusCode::BAD_GATEWAY);
        assert_eq!(list(&process()).await.unwrap().expires_in, Some(retention * 31));
        for _ in 0..60 {
            tokio::time::sleep(retention / 2).await;
            assert_eq!(request(false).await, StatusCode::BAD_GATEWAY);
        }
        assert_eq!((request(true).await, charges.load(Relaxed)), (StatusCode::INTERNAL_SERVER_ERROR, 1));
    }
}
