//! Callers that give up on a call which continues without them: HTTP clients, and the callers of a detached function.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::routing::post;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use http::{Request, StatusCode, header};
use idem::http::IdempotencyLayer;
use idem::store::protocol::{List, Page, Step, Stored};
use idem::store::{RecordStore, StoreError};
use idem::{Engine, Error, Identity, MemoryStore, idempotent};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

const SECOND: Duration = Duration::from_secs(1);

/// A store that serves 250 requests per second, which are 125 first calls.
#[derive(Debug, Default)]
struct Slow {
    memory: MemoryStore,
    link: Mutex<()>,
}

impl RecordStore for Slow {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        let _turn = self.link.lock().await;
        sleep(SECOND / 250).await;
        self.memory.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.memory.page(request).await
    }
}

#[idempotent(name = "detached", key = order, engine = engine, skip(engine, runs), detach)]
async fn detached(engine: Engine, runs: Arc<AtomicUsize>, order: usize) -> Result<(), Error> {
    runs.fetch_add(1, SeqCst);
    sleep(SECOND).await;
    Ok(())
}

fn app(layer: IdempotencyLayer, runs: &Arc<AtomicUsize>) -> Router {
    let runs = Arc::clone(runs);
    let handler = async move || {
        runs.fetch_add(1, SeqCst);
        sleep(SECOND).await;
    };
    Router::new().route("/charges", post(handler).layer(layer)).with_state(())
}

/// Returns whether the request was served. Otherwise, it must have been refused.
async fn request(app: Router, order: usize) -> bool {
    let request = Request::post("/charges").header("idempotency-key", format!("{order:036}"));
    let response = app.oneshot(request.body(Body::empty()).expect("a request")).await.expect("a response");
    let is_refused = response.status() == StatusCode::SERVICE_UNAVAILABLE;
    assert!(if is_refused { response.headers().contains_key(header::RETRY_AFTER) } else { response.status() == 200 });
    !is_refused
}

/// Offers 1.5 times `capacity` for 13 seconds, and checks the calls of the last four.
async fn assert_served_in_time<F>(capacity: usize, deadline: Duration, call: impl Fn(usize) -> F)
where
    F: Future<Output = bool> + Send + 'static,
{
    let mut calls = Vec::new();
    for tick in 1..=1300 {
        calls
            .extend((calls.len()..tick * capacity * 3 / 200).map(|order| tokio::spawn(timeout(deadline, call(order)))));
        sleep(SECOND / 100).await;
    }
    let last = join_all(calls).await.into_iter().rev().take(6 * capacity);
    let served = last.filter(|end| matches!(end, Ok(Ok(true)))).count();
    assert!(served >= 4 * capacity * 8 / 10, "{served} of {} were served in time", 6 * capacity);
}

#[tokio::test(start_paused = true)]
async fn clients_with_a_timeout_are_served_under_sustained_overload() {
    let engine = || Engine::new(Slow::default());
    let named = app(IdempotencyLayer::shared(&engine()).name("charge"), &Arc::default());
    assert_served_in_time(125, 2 * SECOND, |order| request(named.clone(), order)).await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_detached_function_are_served_under_sustained_overload() {
    let engine = Engine::new(Slow::default());
    let call = |order| detached(engine.clone(), Arc::default(), order).map(|result| result.is_ok());
    assert_served_in_time(125, 2 * SECOND, call).await;
}

#[tokio::test(start_paused = true)]
async fn one_disconnect_during_a_burst_costs_no_request() {
    let runs = Arc::default();
    let app = app(IdempotencyLayer::shared(&Engine::new(Slow::default())).name("charge"), &runs);
    let mut clients: Vec<_> = (0..500).map(|order| tokio::spawn(request(app.clone(), order))).collect();
    sleep(SECOND).await;
    clients.remove(400).abort();
    clients.extend((500..600).map(|order| tokio::spawn(request(app.clone(), order))));
    assert!(join_all(clients).await.into_iter().all(Result::unwrap));
    assert_eq!(runs.load(SeqCst), 600);
}

#[tokio::test(start_paused = true)]
async fn callers_that_never_wait_for_a_detached_function_are_not_giving_up() {
    let engine = Engine::new(Slow::default());
    let runs = Arc::<AtomicUsize>::default();
    for order in 0..500 {
        assert!(detached(engine.clone(), Arc::clone(&runs), order).now_or_never().is_none());
        sleep(SECOND / 500).await;
    }
    sleep(5 * SECOND).await;
    assert_eq!(runs.load(SeqCst), 500);
}
