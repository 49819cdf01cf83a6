//! Request bodies that are not compared.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{iter, pending};
use http::StatusCode;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use idem::Engine;
use idem::http::{IdempotencyLayer, KeptResponse, Verdict};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::direct::{JSON, KEY, call, post, shared, typed};
use crate::support::LONG;

/// More than the layer buffers.
const LARGE: usize = 3_000_000;

fn measure() -> Router {
    Router::new().fallback(async |body: Bytes| body.len().to_string()).layer(DefaultBodyLimit::disable())
}

fn chunks(count: usize) -> Body {
    Body::from_stream(iter((0..count).map(|_| io::Result::Ok(vec![0; 1000]))))
}

#[tokio::test(start_paused = true)]
async fn a_body_above_the_limit_is_not_buffered() {
    let first_chunk =
        async |request: Request| request.into_body().frame().await.unwrap().unwrap().into_data().unwrap().slice(..5);
    let app = Router::new().fallback(first_chunk).layer(shared().compare_nothing());
    for is_replay in [false, true] {
        let endless = Body::from_stream(iter([io::Result::Ok("first".repeat(LARGE / 5))]).chain(pending()));
        let answer = timeout(LONG, call(&app, post("/"), endless)).await.expect("it does not wait for the end");
        assert_eq!((answer.text(), answer.is_replay()), ("first", is_replay));
    }
}

#[tokio::test]
async fn compare_nothing_limits_the_body_only_with_max_request() {
    for body in [|| Body::from(vec![0; 3_000_000]), || chunks(3000)] {
        assert_eq!(call(&measure().layer(shared().compare_nothing()), post("/"), body()).await.text(), "3000000");
        assert_eq!(
            call(&measure().layer(shared().compare_nothing().max_request(9)), post("/"), body()).await.status,
            413
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_upload_frees_its_key_but_a_slow_one_finishes() {
    let app = measure().layer(shared().compare_nothing());
    for (sent, status) in [(5, 408), (LARGE, 400)] {
        let stalled = Body::from_stream(iter([io::Result::Ok(vec![0; sent])]).chain(pending()));
        assert_eq!(timeout(100 * LONG, call(&app, post("/"), stalled)).await.expect("it ends").status, status);
    }
    let slow = iter(0..3).then(async |_| {
        sleep(Duration::from_secs(200)).await;
        io::Result::Ok("a")
    });
    assert_eq!(call(&app, post("/"), Body::from_stream(slow)).await.text(), "3");
}

/// Ends without an error before its announced length, like a cancelled HTTP/2 request in older versions of hyper.
struct Cancelled;

impl http_body::Body for Cancelled {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Poll::Ready(None)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(3)
    }
}

#[tokio::test]
async fn a_truncated_upload_is_not_stored_as_a_success() {
    for layer in [shared(), shared().compare_nothing(), shared().compare_nothing().verdict(|_| Verdict::Keep)] {
        let app = measure().layer(layer);
        assert_eq!(call(&app, post("/"), Body::new(Cancelled)).await.status, 400);
        assert_eq!(call(&app, post("/"), "abc").await.text(), "3");
    }
}

#[tokio::test]
async fn the_response_to_a_broken_upload_is_not_stored() {
    let app = measure().layer(shared().compare_nothing().verdict(|_| Verdict::Keep));
    for sent in [4, LARGE] {
        let broken = Body::from_stream(iter([Ok(vec![0; sent]), Err(io::Error::other("reset"))]));
        assert_eq!(call(&app, post("/"), broken).await.status, 400);
    }
    assert_eq!(call(&app, post("/"), "all of it").await.text(), "9");
}

#[tokio::test]
async fn a_small_upload_that_breaks_does_not_reach_the_handler() {
    let booked = Arc::new(Mutex::new(Vec::new()));
    let ledger = Arc::clone(&booked);
    let import = move |request: Request| async move {
        let mut rows = request.into_body().into_data_stream();
        while let Some(row) = rows.next().await {
            ledger.lock().unwrap().extend(row.map_err(|_| StatusCode::BAD_REQUEST)?);
        }
        Ok::<_, StatusCode>(())
    };
    let app = Router::new().fallback(import).layer(shared().compare_nothing());
    for (second, status) in [(Err(io::Error::other("reset")), 400), (Ok("b"), 200)] {
        assert_eq!(call(&app, post("/"), Body::from_stream(iter([Ok("a"), second]))).await.status, status);
    }
    assert_eq!(*booked.lock().unwrap(), b"ab");
}

#[tokio::test]
async fn compare_nothing_still_matches_a_record_of_70c77ef() {
    let engine = Engine::in_memory();
    let former = json!({"method": "POST", "path": "/", "media_type": JSON, "payload": [1]});
    let call_of = |key| engine.operation("http").key(key).fingerprint(&former);
    let app = measure().layer(IdempotencyLayer::shared(&engine).name("http").compare_nothing());

    call_of(KEY).run(async |_| Ok::<_, idem::Error>(KeptResponse::from(http::Response::new("old")))).await.unwrap();
    assert_eq!(call(&app, typed(JSON), "[1]").await.text(), "old");
    assert_eq!(call(&app, typed(JSON), chunks(3000)).await.status, 422);

    // After a failed attempt the handler runs, and needs the body that the layer has read.
    let failed = "a key whose attempt failed";
    call_of(failed).run(async |_| Err::<(), Option<idem::Error>>(None)).await.unwrap_err();
    let retry = Request::post("/").header("idempotency-key", failed).header("content-type", JSON);
    assert_eq!(call(&app, retry, "[1]").await.text(), "3");
}
