//! Errors describe the request truthfully, and responses are classified safely.

use std::io;
use std::time::Duration;

use axum::body::Body;
use futures_util::stream::{iter, pending};
use http::{Request, StatusCode};
use idem::http::{IdempotencyLayer, Problem, Verdict};
use idem::{Engine, ErrorKind, Policy};
use tower_http::timeout::RequestBodyTimeoutLayer;

use crate::direct::{app, call, counter, post, shared};
use crate::support::{engine, on_both, protected, redis, send};

#[tokio::test]
async fn a_rejection_does_not_erase_a_failed_attempt() {
    on_both(async |engine| {
        let app = app(|run| StatusCode::from_u16([500, 429, 201][run - 1]).expect("a status"));
        let app = app.layer(IdempotencyLayer::shared(&engine).name("http"));
        for (body, status) in [("100", 500), ("100", 429), ("999", 422), ("100", 201)] {
            assert_eq!(call(&app, post("/"), body).await.status, status);
        }
    })
    .await;
}

#[tokio::test]
async fn no_problem_denies_an_earlier_attempt() {
    let server = redis();
    let engine = engine(&server, Policy::new());
    let service = protected(&engine).await;
    let retry = |body| send(service.post("/slow", "k").body(body));
    tokio::spawn(retry("a"));
    service.shop.begun(1).await;
    let mut answers = vec![(retry("a").await, "conflict"), (retry("b").await, "mismatch")];
    server.kill().expect("killed");
    answers.push((retry("a").await, "store_error"));
    engine.shutdown(Duration::ZERO).await;
    answers.push((retry("a").await, "shut_down"));
    for (answer, code) in answers {
        assert_eq!(answer.problem().1, code);
        assert!(answer.json()["may_have_run"] == true && !answer.text().contains("Nothing"), "{answer:?}");
    }
}

#[tokio::test]
async fn a_problem_from_the_handler_is_not_stored() {
    let app = app(|run| if run == 1 { Err(Problem::from(ErrorKind::ShutDown)) } else { Ok(()) });
    let app = app.layer(shared().verdict(|_| Verdict::Keep));
    assert_eq!((call(&app, post("/"), "").await.status, call(&app, post("/"), "").await.status), (503, 200));
}

#[tokio::test]
async fn a_redirected_request_runs_at_its_new_uri() {
    for status in [StatusCode::TEMPORARY_REDIRECT, StatusCode::PERMANENT_REDIRECT] {
        let app = app(move |run| if run == 1 { status } else { StatusCode::CREATED }).layer(shared());
        assert_eq!(call(&app, post("/old/pay"), "").await.status, status);
        assert_eq!(call(&app, post("/new/pay"), "").await.status, 201);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_upload_is_retryable() {
    let app = counter().layer(shared()).layer(RequestBodyTimeoutLayer::new(Duration::from_secs(1)));
    let stalled = Body::from_stream(pending::<io::Result<String>>());
    let timed_out = Body::from_stream(iter([io::Result::<String>::Err(io::ErrorKind::TimedOut.into())]));
    for (body, status) in [(stalled, 400), (timed_out, 408)] {
        let answer = call(&app, post("/"), body).await;
        answer.assert_problem(status, "unreadable");
        assert_eq!(answer.json()["retryable"], true);
    }
    assert_eq!(call(&app, post("/"), "").await.text(), "1");
}

#[tokio::test]
async fn a_key_error_names_its_cause() {
    let with = |key: &str| Request::post("/").header("idempotency-key", key);
    for (layer, request, cause) in [
        (shared().required(), Request::post("/"), "requires"),
        (shared(), with("order-1"), "at least 16"),
        (shared(), with(&"k".repeat(256)), "at most 255"),
        (shared(), with("\" \""), "blank"),
        (shared(), with("a").header("idempotency-key", "b"), "only one"),
        (IdempotencyLayer::new(&Engine::in_memory(), |_| None::<u8>).name("http"), post("/"), "Authenticate"),
    ] {
        let answer = call(&counter().layer(layer), request, "").await;
        answer.assert_problem(400, "invalid_key");
        assert!(answer.text().contains(cause), "{answer:?}");
    }
}

#[tokio::test]
async fn a_malformed_structured_field_is_no_key() {
    let app = counter().layer(IdempotencyLayer::new(&Engine::in_memory(), |_| Some(1)).name("http"));
    for (key, status) in [(r#""a";x, "b""#, 400), (r#""a";=="#, 400), ("\"a\tb\"", 400), (r#""a\"";x=1"#, 200)] {
        assert_eq!(call(&app, Request::post("/").header("idempotency-key", key), "").await.status, status, "{key}");
    }
}

#[tokio::test]
async fn credentials_and_hop_by_hop_headers_are_not_stored() {
    let server = redis();
    let secrets =
        ["authorization", "proxy-authentication-info", "proxy-authorization", "x-hop"].map(|name| (name, "secret"));
    let app = app(move |_| ([("connection", "close, X-Hop"), ("x-other", "public")], secrets, ()));
    let app = app.layer(IdempotencyLayer::new(&engine(&server, Policy::new()), |_| Some(1)).name("http"));
    let first = call(&app, Request::post("/").header("idempotency-key", "k"), "").await;
    assert!(secrets.iter().all(|(name, _)| first.header(name).is_some()));
    let record = server.command(&["GET", "idem:{http:1:k}"]).expect("a reply").text().expect("a record");
    assert!(record.contains("public") && !record.contains("secret"), "{record}");
}
