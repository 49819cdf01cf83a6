//! Streaming responses reach the client as they are produced, and are stored when they end.

use std::io;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use futures_util::StreamExt as _;
use futures_util::stream::iter;
use http_body_util::BodyExt as _;
use idem::Policy;
use idem::http::StreamFailed;
use tokio::time::{Instant, sleep, timeout};

use crate::direct::{app, call, post, shared, start};
use crate::support::LONG;

const SECOND: Duration = Duration::from_secs(1);

/// Yields an item every second.
fn slowly(items: impl Iterator<Item = io::Result<String>> + Send + 'static) -> Body {
    Body::from_stream(iter(items).then(async |item| {
        sleep(SECOND).await;
        item
    }))
}

fn digits(header: (&'static str, &'static str), count: usize) -> Router {
    app(move |_| ([header], slowly((0..count).map(|digit| Ok((digit % 10).to_string())))))
}

const NDJSON: (&str, &str) = ("content-type", "application/x-ndjson");

#[tokio::test(start_paused = true)]
async fn a_stream_of_any_type_is_not_delayed() {
    for content_type in [NDJSON.1, "Text/Event-Stream", "text/plain", "application/grpc"] {
        let app = digits(("content-type", content_type), 3).layer(shared());
        let started = Instant::now();
        let mut body = start(&app, post("/"), "").await.into_body();
        for seconds in 0..=3 {
            assert_eq!(started.elapsed().as_secs(), seconds, "{content_type}");
            assert_eq!(body.frame().await.is_some(), seconds < 3);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_stored_even_if_its_client_stalls_or_disconnects() {
    for stalls in [false, true] {
        let app = digits(NDJSON, 3).layer(shared());
        let _unread = stalls.then_some(start(&app, post("/"), "").await);
        call(&app, post("/"), "").await.assert_problem(409, "conflict");
        sleep(LONG).await;
        let replay = call(&app, post("/"), "").await;
        assert_eq!((replay.text(), replay.is_replay()), ("012", true));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_stored_before_its_last_byte_is_sent() {
    let body = || slowly(["a", "b", ""].into_iter().map(|text| Ok(text.to_owned())));
    let app = app(move |_| ([("content-length", "2")], body())).layer(shared());
    assert_eq!(start(&app, post("/"), "").await.into_body().into_data_stream().take(2).count().await, 2);
    assert!(call(&app, post("/"), "").await.is_replay());
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_stream_is_not_reported_as_done() {
    for header in [("content-type", "text/event-stream"), NDJSON] {
        let app = digits(header, 10_000).layer(shared());
        drop(timeout(LONG, start(&app, post("/"), "")).await.expect("the head"));
        sleep(301 * SECOND).await;
        let retry = call(&app, post("/"), "").await;
        retry.assert_problem(500, "result_not_kept");
        assert!(retry.text().contains("may have been processed"), "{retry:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_oversized_stream_arrives_whole() {
    for header in [NDJSON, ("content-type", "application/grpc"), ("content-length", "200")] {
        let app = digits(header, 200).layer(shared().policy(Policy::new().max_result(95)));
        assert_eq!(call(&app, post("/"), "").await.text(), "0123456789".repeat(20));
        call(&app, post("/"), "").await.assert_problem(500, "result_not_kept");
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_stream_that_is_too_large_or_endless_is_not_stored_despite_the_option() {
    let events = |count| digits(("content-type", "text/event-stream"), count);
    let large = events(200).layer(shared().store_event_streams().policy(Policy::new().max_result(95)));
    assert_eq!(call(&large, post("/"), "").await.text(), "0123456789".repeat(20));
    call(&large, post("/"), "").await.assert_problem(500, "result_not_kept");

    let endless = events(usize::MAX).layer(shared().store_event_streams());
    drop(start(&endless, post("/"), "").await);
    sleep(299 * SECOND).await;
    call(&endless, post("/"), "").await.assert_problem(409, "conflict");
    sleep(2 * SECOND).await;
    call(&endless, post("/"), "").await.assert_problem(500, "result_not_kept");
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_fails_does_not_end_cleanly() {
    for panics in [false, true] {
        let item = move |at| match at {
            0 => Ok("a".to_owned()),
            _ if panics => panic!("in the stream"),
            _ => Err(io::Error::other("disk")),
        };
        let app = app(move |_| slowly((0..2).map(item))).layer(shared());
        let error = start(&app, post("/"), "").await.into_body().collect().await.expect_err("it fails");
        assert!(error.to_string().contains(if panics { "panicked" } else { "disk" }), "{error}");
    }
}

#[tokio::test]
async fn stream_failed_is_recognized_in_a_wrapper_and_before_the_head_is_sent() {
    #[derive(Debug, thiserror::Error)]
    #[error("middleware")]
    struct Wrapper(#[source] StreamFailed);

    let item = |run| if run == 1 { Err(Wrapper(StreamFailed::new("a deadline"))) } else { Ok(format!("run {run}")) };
    let app = app(move |run| Body::from_stream(iter([item(run)]))).layer(shared());
    start(&app, post("/"), "").await.into_body().collect().await.expect_err("it fails");
    call(&app, post("/"), "another request").await.assert_problem(422, "mismatch");
    assert_eq!(call(&app, post("/"), "").await.text(), "run 2");
}

#[tokio::test(start_paused = true)]
async fn an_event_stream_with_an_ordinary_error_does_not_run_again() {
    let events = || slowly([Ok("a".to_owned()), Err(io::Error::other("a deploy"))].into_iter());
    let app = app(move |_| ([("content-type", "text/event-stream")], events())).layer(shared().store_event_streams());
    start(&app, post("/"), "").await.into_body().collect().await.expect_err("it fails");
    call(&app, post("/"), "").await.assert_problem(500, "result_not_kept");
}
