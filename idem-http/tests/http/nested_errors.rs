//! Handlers that turn the idem error of a nested call into a response of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use http::StatusCode;
use idem::http::{IdempotencyLayer, Verdict};
use idem::{Engine, Error, Policy, idempotent};

use crate::direct::{KEY, call, post, shared};

const ONCE: Policy = Policy::inherit().at_most_once();
const GRPC_ABORTED: [(&str, &str); 2] = [("content-type", "application/grpc"), ("grpc-status", "10")];

/// An error type that hides idem's.
struct Failed;

impl From<Error> for Failed {
    fn from(_: Error) -> Self {
        Self
    }
}

#[idempotent(name = "receipt", key = order)]
async fn receipt(order: &str, is_declined: bool) -> Result<(), Failed> {
    if is_declined { Err(Failed) } else { Ok(()) }
}

#[idempotent(name = "follow_up", key = id, detach)]
async fn follow_up(id: u32, order: &str) -> Result<(), Failed> {
    receipt(order, false).await
}

#[idempotent(name = "detached", key = order, detach)]
async fn detached(order: &str) -> Result<(), Failed> {
    Ok(())
}

/// A blank key is invalid, so the calls with one fail with an idem error.
async fn step(name: &str) -> Result<(), Failed> {
    match name {
        "direct" => receipt("", false).await,
        "deep" => follow_up(1, "").await,
        "detached" => detached("").await,
        "forget" => Ok(Engine::current().operation("receipt").key("").forget().await.map(drop)?),
        "declined" => receipt("order-1", true).await,
        _ => receipt("order-1", false).await.and(Err(Failed)),
    }
}

/// Sends a request twice to a handler that has its side effect, and responds with `respond` once the step `name` has
/// failed. Returns the number of side effects.
async fn charges(layer: IdempotencyLayer, name: &'static str, respond: fn() -> Response) -> usize {
    let charges = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&charges);
    let handler = async move || {
        counted.fetch_add(1, SeqCst);
        assert!(step(name).await.is_err());
        respond()
    };
    let app = Router::new().fallback(handler).layer(layer);
    for _ in 0..2 {
        call(&app, post("/"), "").await;
    }
    charges.load(SeqCst)
}

fn bad_request() -> Response {
    StatusCode::BAD_REQUEST.into_response()
}

#[tokio::test]
async fn an_idem_error_blocks_the_key_under_at_most_once_however_the_handler_renders_it() {
    for name in ["direct", "deep", "detached", "forget"] {
        for respond in [bad_request, || StatusCode::CONFLICT.into_response(), || GRPC_ABORTED.into_response()] {
            assert_eq!(charges(shared().policy(ONCE), name, respond).await, 1, "{name}");
        }
    }
}

#[tokio::test]
async fn a_call_that_finds_two_engines_blocks_the_key_too() {
    let disputed = charges(shared().policy(ONCE), "succeeds", bad_request);
    assert_eq!(idem::with_engine(Engine::in_memory(), disputed).await, 1);
}

#[tokio::test]
async fn the_handlers_own_errors_and_its_verdict_still_allow_a_retry() {
    for name in ["declined", "succeeds"] {
        assert_eq!(charges(shared().policy(ONCE), name, bad_request).await, 2, "{name}");
    }
    let rejected = || (Extension(Verdict::Reject), bad_request()).into_response();
    assert_eq!(charges(shared().policy(ONCE), "direct", rejected).await, 2);
    assert_eq!(charges(shared(), "direct", bad_request).await, 2);
}

#[tokio::test]
async fn a_handler_that_succeeds_despite_an_idem_error_is_replayed() {
    let handler = async || step("direct").await.is_err().to_string();
    let app = Router::new().fallback(handler).layer(shared().policy(ONCE));
    call(&app, post("/"), "").await;
    let replay = call(&app, post("/"), "").await;
    assert_eq!((replay.text(), replay.is_replay()), ("true", true));
}

#[tokio::test]
async fn the_error_of_one_request_in_a_batch_does_not_block_another() {
    let item = async |name: String| step(&name).await.map_err(|_| bad_request());
    let items = Router::new().fallback(item).layer(shared().policy(ONCE));
    let batch = async move || {
        let send =
            |name| call(&items, http::Request::post("/").header("idempotency-key", format!("{name}-{KEY}")), name);
        let mut statuses = Vec::new();
        for name in ["direct", "declined", "direct", "declined"] {
            statuses.push(send(name).await.status);
        }
        format!("{statuses:?}")
    };
    let app = Router::new().fallback(batch).layer(shared());
    assert_eq!(call(&app, post("/"), "").await.text(), "[400, 400, 409, 400]");
}
