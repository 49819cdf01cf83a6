//! Routes under `at_most_once`, and handlers that hang.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use http::StatusCode;
use idem::http::{IdempotencyLayer, Problem, Verdict};
use idem::{Engine, ErrorKind, Loss, MemoryStore, Policy};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use tower::{Layer as _, ServiceExt as _};

use crate::direct::{app, call, counter, post, shared};
use crate::grpc_status::{connect, order, shop};

const ONCE: Policy = Policy::inherit().at_most_once();
const SECOND: Duration = Duration::from_secs(1);

/// Returns the status of a second request with `body`, after a first one that got `response`. It is 200 if the handler
/// ran.
async fn after(
    layer: IdempotencyLayer,
    response: impl Fn() -> Response + Clone + Send + Sync + 'static,
    body: &'static str,
) -> u16 {
    let app = app(move |run| if run == 1 { response() } else { Response::default() }).layer(layer);
    call(&app, post("/"), "a").await;
    call(&app, post("/"), body).await.status
}

fn status(code: u16) -> StatusCode {
    StatusCode::from_u16(code).expect("a status")
}

#[tokio::test]
async fn a_server_error_or_a_timeout_blocks_the_key_and_a_client_error_does_not() {
    let engine = Engine::builder(MemoryStore::new()).policy(Policy::new().at_most_once()).build().unwrap();
    let cases = [(500, "a", 409), (502, "a", 409), (504, "a", 409), (408, "a", 409), (402, "b", 200), (409, "a", 200)];
    for (code, body, expected) in cases {
        let inheriting = IdempotencyLayer::shared(&engine).name(code.to_string());
        for layer in [shared().policy(ONCE), shared().policy(ONCE).verdict(Verdict::from), inheriting] {
            assert_eq!(after(layer, move || status(code).into_response(), body).await, expected, "{code}");
        }
    }
}

#[tokio::test]
async fn the_verdict_of_a_handler_prevails() {
    for (verdict, body, expected) in
        [(Verdict::Reject, "b", 200), (Verdict::Release, "a", 200), (Verdict::Keep, "a", 503)]
    {
        let response = move || (status(503), Extension(verdict)).into_response();
        assert_eq!(after(shared().policy(ONCE), response, body).await, expected, "{verdict:?}");
    }
    let rejecting = shared().policy(ONCE).verdict(|_| Verdict::Reject);
    assert_eq!(after(rejecting, || status(503).into_response(), "b").await, 200);
}

#[tokio::test]
async fn the_error_of_a_nested_call_blocks_the_key_unless_the_handler_rejects_it() {
    let layer = || shared().policy(ONCE);
    let problem = |kind: ErrorKind| Problem::from(kind);
    assert_eq!(after(layer(), move || problem(ErrorKind::NotDurable).into_response(), "a").await, 409);
    assert_eq!(after(shared(), move || problem(ErrorKind::NotDurable).into_response(), "a").await, 200);
    assert_eq!(after(layer(), move || problem(ErrorKind::InFlight).into_response(), "a").await, 409);
    assert_eq!(after(layer(), move || problem(ErrorKind::UnknownOutcome).into_response(), "a").await, 409);
    let rejected = move || (Extension(Verdict::Reject), problem(ErrorKind::NotDurable)).into_response();
    assert_eq!(after(layer(), rejected, "a").await, 200);
}

#[tokio::test]
async fn an_error_of_the_inner_service_blocks_the_key() {
    let service = tower::service_fn(async |_| Err::<http::Response<axum::body::Body>, _>("reset"));
    let service = shared().policy(ONCE).layer(service);
    let send = || service.clone().oneshot(post("/").body(String::new()).unwrap());
    assert_eq!(send().await.unwrap_err(), "reset");
    assert_eq!(send().await.unwrap().status(), 409);
}

#[tokio::test]
async fn a_grpc_server_error_blocks_the_key() {
    let unavailable = shop(|_| Err(Status::unavailable("the provider")));
    for shop in [unavailable, shop(|_| Err(Problem::from(ErrorKind::NotDurable).into()))] {
        let channel = connect(shop, shared().policy(ONCE)).await;
        assert_eq!(order(&channel, 0).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(order(&channel, 0).await.unwrap_err().code(), Code::FailedPrecondition);
    }
}

#[tokio::test]
async fn a_problem_blocks_a_grpc_key_and_a_plain_status_with_its_code_does_not() {
    let cases = [
        (shop(|_| Err(Problem::from(ErrorKind::UnknownOutcome).into())), Code::FailedPrecondition),
        (shop(|_| Err(Problem::from(ErrorKind::InFlight).into())), Code::FailedPrecondition),
        (shop(|_| Err(Problem::from(ErrorKind::Mismatch).into())), Code::FailedPrecondition),
        (shop(|_| Err(Status::aborted("a conflict"))), Code::Aborted),
        (shop(|_| Err(Status::invalid_argument("a mismatch"))), Code::InvalidArgument),
    ];
    for (shop, expected) in cases {
        let channel = connect(shop, shared().policy(ONCE)).await;
        order(&channel, 0).await.unwrap_err();
        assert_eq!(order(&channel, 0).await.unwrap_err().code(), expected);
    }
}

#[tokio::test]
async fn a_key_is_required_unless_the_policy_runs_without_one() {
    for (policy, expected) in [(ONCE, 400), (ONCE.run_without_key(), 200)] {
        assert_eq!(
            call(&counter().layer(shared().policy(policy)), http::Request::post("/"), "").await.status,
            expected
        );
    }
    assert_eq!(after(shared().policy(ONCE.run_without_key()), || status(502).into_response(), "a").await, 409);
}

/// Lets four requests hang behind a concurrency limit of four, and returns whether a new one is served five minutes
/// later.
async fn recovers_from_hung_handlers(policy: Policy, deadline: Duration) -> bool {
    let permits = Arc::new(Semaphore::new(4));
    let hangs = Arc::new(AtomicBool::new(true));
    let is_hanging = Arc::clone(&hangs);
    let handler = async move || {
        let _permit = permits.acquire().await;
        let provider = sleep(if is_hanging.load(SeqCst) { 86_400 * SECOND } else { SECOND });
        timeout(deadline, provider).await.map_err(|_| StatusCode::GATEWAY_TIMEOUT)
    };
    let app = Router::new().fallback(handler).layer(shared().policy(policy));
    let send = |key: u8| {
        let request = http::Request::post("/").header("idempotency-key", format!("{key:016}"));
        timeout(5 * SECOND, call(&app, request, ""))
    };
    for key in 0..4 {
        send(key).await.expect_err("the outer timeout");
    }
    hangs.store(false, SeqCst);
    sleep(300 * SECOND).await;
    send(4).await.is_ok_and(|answer| answer.status == 200)
}

#[tokio::test(start_paused = true)]
async fn a_deadline_inside_the_layer_or_a_cancelling_policy_ends_hung_handlers() {
    let never = 7 * 86_400 * SECOND;
    let limited = ONCE.max_run(60 * SECOND);
    assert!(recovers_from_hung_handlers(ONCE, 60 * SECOND).await);
    assert!(recovers_from_hung_handlers(limited.cancel_on(Loss::Expired), never).await);
    assert!(!recovers_from_hung_handlers(limited, never).await);
}
