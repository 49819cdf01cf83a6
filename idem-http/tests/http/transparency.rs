//! The first response is the same with and without the layer.

use std::io;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Redirect;
use axum::routing::any;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::iter;
use http::{HeaderMap, HeaderName, StatusCode};
use http_body_util::BodyExt as _;
use idem::Engine;
use idem::http::IdempotencyLayer;
use reqwest::Client;
use tower_http::compression::CompressionLayer;
use tower_http::limit::RequestBodyLimitLayer;

use crate::direct::{KEY, app, call, counter, post, shared};
use crate::support::{LONG, Shop, serve};

tokio::task_local! {
    static USER: &'static str;
}

fn chunks(is_slow: bool) -> Body {
    Body::from_stream(iter(["one", "two"]).then(move |chunk| async move {
        if is_slow {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        io::Result::Ok(chunk)
    }))
}

fn with_trailer(is_slow: bool) -> ([(&'static str, &'static str); 1], Body) {
    let trailers = HeaderMap::from_iter([(HeaderName::from_static("x-sum"), 6.into())]);
    ([("trailer", "x-sum")], Body::new(chunks(is_slow).with_trailers(async { Some(Ok(trailers)) })))
}

fn handlers() -> Router<Shop> {
    Router::new()
        .route("/echo", any(async |body: Bytes| ([("set-cookie", "a=b")], body)))
        .route("/empty", any(async || StatusCode::NO_CONTENT))
        .route("/chunks", any(async || chunks(false)))
        .route("/stream", any(async || chunks(true)))
        .route("/events", any(async || ([("content-type", "text/event-stream")], chunks(true))))
        .route("/trailer", any(async || with_trailer(false)))
        .route("/late-trailer", any(async || with_trailer(true)))
        .route("/303", any(async || Redirect::to("/echo")))
        .route("/307", any(async || Redirect::temporary("/echo")))
        .route("/user", any(async || USER.try_with(|user| *user).unwrap_or("nobody")))
        .route("/402", any(async || (StatusCode::PAYMENT_REQUIRED, "declined")))
        .route("/502", any(async || (StatusCode::BAD_GATEWAY, chunks(true))))
}

async fn fetch(client: &Client, url: String, has_key: bool) -> (StatusCode, HeaderMap, Option<HeaderMap>, Bytes) {
    let key = format!("{KEY} for {url}");
    let request = client.post(url).header("te", "trailers").body("payload");
    let request = if has_key { request.header("idempotency-key", key) } else { request };
    let (mut head, body) = http::Response::from(request.send().await.expect("a response")).into_parts();
    head.headers.remove("date");
    let body = body.collect().await.expect("a body");
    (head.status, head.headers, body.trailers().cloned(), body.to_bytes())
}

fn clients() -> [Client; 2] {
    let builders = [Client::builder().http1_only(), Client::builder().http2_prior_knowledge()];
    builders.map(|builder| builder.redirect(reqwest::redirect::Policy::none()).build().expect("a client"))
}

#[tokio::test]
async fn first_responses_agree_with_and_without_the_layer() {
    let user = from_fn(|request: Request, next: Next| USER.scope("ann", next.run(request)));
    for client in clients() {
        let plain = serve(handlers().layer(user.clone())).await;
        let layered = serve(handlers().layer(shared()).layer(user.clone())).await;
        for path in "user echo empty chunks stream events trailer late-trailer 303 307 402 502".split(' ') {
            for has_key in [false, true] {
                let from = |url| fetch(&client, format!("{url}/{path}"), has_key);
                assert_eq!(from(&layered.url).await, from(&plain.url).await, "{path}, key: {has_key}");
            }
        }
    }
}

#[tokio::test]
async fn trailers_are_sent_and_replayed() {
    for client in clients() {
        let service = serve(handlers().layer(shared())).await;
        for (path, is_replay) in
            [("trailer", false), ("trailer", true), ("late-trailer", false), ("late-trailer", true)]
        {
            let (_, headers, trailers, body) = fetch(&client, format!("{}/{path}", service.url), true).await;
            assert_eq!(trailers.expect("trailers")["x-sum"], "6");
            assert_eq!((headers.contains_key("idempotent-replayed"), &body[..]), (is_replay, &b"onetwo"[..]));
        }
    }
}

#[tokio::test]
async fn a_body_limit_gives_413_in_either_order() {
    let echo = Router::new().fallback(async |body: Bytes| body);
    let limit = RequestBodyLimitLayer::new(4);
    for app in [echo.clone().layer(shared()).layer(limit), echo.layer(limit).layer(shared())] {
        for request in [Request::post("/"), Request::put("/"), post("/")] {
            let case = format!("{request:?}");
            assert_eq!(call(&app, request, chunks(false)).await.status, 413, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_key_passes_straight_through() {
    let engine = Engine::in_memory();
    let layer = IdempotencyLayer::shared(&engine).name("http");
    let hangs = Router::new().fallback(std::future::pending::<()>).layer(layer.clone());
    tokio::time::timeout(LONG, call(&hangs, Request::post("/"), "")).await.expect_err("it hangs");
    assert_eq!(engine.shutdown(LONG).await, 0, "the timeout cancelled the handler");
    assert_eq!(call(&counter().layer(layer), Request::post("/"), "").await.text(), "1");
}

#[tokio::test]
async fn a_replay_respects_accept_encoding() {
    let app = app(|_| "a word ".repeat(5000)).layer(CompressionLayer::new()).layer(shared());
    let accepting = |codings| call(&app, post("/").header("accept-encoding", codings), "");
    for codings in ["gzip", "br, GZIP;q=0.5", "*"] {
        assert_eq!(accepting(codings).await.header("content-encoding"), Some("gzip"));
    }
    for codings in ["identity", "gzip;q=0, *"] {
        let replay = accepting(codings).await;
        assert_eq!((replay.is_replay(), replay.header("content-encoding")), (true, None));
        assert_eq!(replay.text(), "a word ".repeat(5000));
    }
}
