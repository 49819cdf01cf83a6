//! What becomes of a handler's response: what is kept, what repeats get, and what may run again.

use std::io;

use axum::body::Body;
use axum::response::sse::{Event, Sse};
use axum::routing::post;
use axum::{Extension, extract::State};
use futures_util::StreamExt as _;
use futures_util::stream::{iter, once, pending};
use http::Response;
use idem::call::Errors;
use idem::http::{IdempotencyLayer, KeptResponse, Problem, Verdict};
use idem::{Attempt, Engine, Error, ErrorKind, Policy};
use serde_json::json;

use crate::support::{Shop, layer, on_both, protected, routes, send, serve};

#[tokio::test]
async fn a_duplicate_gets_the_first_response_without_set_cookie() {
    on_both(async |engine| {
        let service = protected(&engine).await;
        let first = service.charge("k", 5).await;
        let again = service.charge(r#""k""#, 5).await;
        assert_eq!((first.status, first.is_replay(), again.status, again.is_replay()), (201, false, 201, true));
        for name in ["location", "content-type", "content-length"] {
            assert!(first.header(name).is_some() && first.header(name) == again.header(name), "{name}");
        }
        assert_eq!((first.header("set-cookie"), again.header("set-cookie")), (Some("session=secret"), None));
        assert_eq!((first.body == again.body, service.runs()), (true, 1));
    })
    .await;
}

#[tokio::test]
async fn the_status_code_decides_whether_a_duplicate_is_replayed() {
    on_both(async |engine| {
        let service = protected(&engine).await;
        for (status, same, other) in
            [(200, "1", 422), (302, "1", 422), (404, "2", 404), (409, "2", 422), (500, "2", 422)]
        {
            let before = service.runs();
            let path = format!("/status/{status}");
            let key = status.to_string();
            let ask = |text: &'static str| send(service.post(&path, &key).body(text));
            ask("a").await;
            let again = ask("a").await.text().parse::<usize>().expect("a number") - before;
            assert_eq!((again.to_string().as_str(), ask("b").await.status), (same, other), "{status}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_request_that_got_400_can_be_corrected_under_the_same_key() {
    let service = protected(&Engine::in_memory()).await;
    let broken = service.post("/charges", "k").header("content-type", "application/json").body("{");
    assert_eq!(send(broken).await.status, 400);
    assert_eq!(service.charge("k", 5).await.status, 201);
}

#[tokio::test]
async fn a_verdict_overrides_the_default_for_the_status_code() {
    on_both(async |engine| {
        let service = protected(&engine).await;
        for replay in [false, true] {
            let declined = send(service.post("/declined", "k")).await;
            assert_eq!((declined.status, declined.text(), declined.is_replay()), (402, "1", replay));
        }
    })
    .await;
    let layer = layer(&Engine::in_memory()).verdict(|_| Verdict::Keep);
    let service = serve(routes().route_layer(layer)).await;
    assert!(!send(service.post("/status/500", "k")).await.is_replay());
    assert!(send(service.post("/status/500", "k")).await.is_replay());
}

#[tokio::test]
async fn an_operator_can_resolve_an_unknown_outcome_with_a_response() {
    on_both(async |engine| {
        let service = protected(&engine).await;
        assert_eq!(send(service.post("/unsure", "k")).await.status, 504);
        let again = send(service.post("/unsure", "k")).await;
        again.assert_problem(409, "unknown_outcome");
        assert_eq!((&again.json()["retryable"], &again.json()["may_have_run"]), (&json!(false), &json!(true)));
        assert_eq!(again.header("retry-after"), None);

        let unresolved = engine.unresolved("http", std::time::Duration::ZERO).await.expect("a list");
        let (identity, known) = &unresolved[0];
        let response = Response::builder().status(201).header("location", "/charges/7").body("charged").expect("valid");
        engine.resolve(identity, known.fence).completed(&KeptResponse::from(response)).await.expect("an answer");
        let given = send(service.post("/unsure", "k")).await;
        assert_eq!((given.status, given.text(), given.header("location")), (201, "charged", Some("/charges/7")));
        assert_eq!((given.is_replay(), service.runs()), (true, 1));
    })
    .await;
}

/// A response that says "conflict" must not open the outer key: the inner operation may have had its effect.
#[tokio::test]
async fn a_nested_unknown_outcome_keeps_the_outer_key_bound_to_its_request() {
    async fn charge(State(shop): State<Shop>, Extension(attempt): Extension<Attempt>) -> Result<String, Problem> {
        let call = INNER.operation("bank").key(&attempt.downstream_key("bank"));
        let errors = Errors::new().unknown(|_: &Option<Error>| true);
        let charged = call.errors(errors).run(async |_| -> Result<String, Option<Error>> {
            shop.run();
            Err(None)
        });
        charged.await.map_err(|error| error.map_or(ErrorKind::Unrecorded.into(), Problem::from))
    }
    static INNER: std::sync::LazyLock<Engine> = std::sync::LazyLock::new(Engine::in_memory);

    let service = serve(axum::Router::new().route("/", post(charge).layer(layer(&INNER)))).await;
    let ask = |text: &'static str| send(service.post("/", "k").body(text));
    assert_eq!(ask("a").await.status, 500);
    ask("a").await.assert_problem(409, "unknown_outcome");
    ask("b").await.assert_problem(422, "mismatch");
    assert_eq!(service.runs(), 1);
}

#[tokio::test]
async fn a_megabyte_comes_back_to_the_last_byte() {
    const MAX: usize = 1 << 20;
    on_both(async |engine| {
        // With room for the headers.
        let layer = layer(&engine).policy(Policy::new().max_result(MAX + 100));
        let service = serve(routes().route_layer(layer)).await;
        let binary: Vec<u8> = (0..MAX).map(|at| (at.wrapping_mul(2_654_435_761) >> 13).to_le_bytes()[0]).collect();
        let mut json = json!(vec!["a \"quoted\" word"; MAX / 20]).to_string().into_bytes();
        json.resize(MAX, b' ');
        for (key, content_type, body) in
            [("k-1", "application/octet-stream", binary), ("k-2", "application/json", json)]
        {
            for replay in [false, true] {
                let echo =
                    send(service.post("/echo", key).header("content-type", content_type).body(body.clone())).await;
                assert_eq!((echo.status, echo.is_replay(), echo.body == body), (200, replay, true), "{content_type}");
            }
        }
        // Its caller gets a longer one. It is not kept, and nothing runs again.
        let ask = || send(service.post("/echo", "k-3").body(vec![b'x'; MAX + 101]));
        assert_eq!(ask().await.body.len(), MAX + 101);
        ask().await.assert_problem(500, "result_not_kept");
        assert_eq!(service.runs(), 3);
    })
    .await;
}

#[tokio::test]
async fn a_stream_is_passed_on_at_once_and_runs_once() {
    let events = async |State(shop): State<Shop>| {
        shop.run();
        Sse::new(once(async { Ok::<_, io::Error>(Event::default().data("now")) }).chain(pending()))
    };
    let engine = Engine::in_memory();
    let service = serve(axum::Router::new().route("/", post(events).layer(layer(&engine)))).await;
    let mut stream = service.post("/", "k").send().await.expect("a response").bytes_stream();
    assert_eq!(stream.next().await.expect("an event").expect("bytes"), "data: now\n\n");
    send(service.post("/", "k")).await.assert_problem(500, "result_not_kept");
    assert_eq!(service.runs(), 1);
}

#[tokio::test]
async fn a_response_body_that_fails_midway_does_not_let_the_handler_run_again() {
    let breaks = async |State(shop): State<Shop>| {
        shop.run();
        Body::from_stream(iter([Ok("a beginning"), Err(io::Error::other("gone"))]))
    };
    let layer: IdempotencyLayer = layer(&Engine::in_memory());
    let service = serve(axum::Router::new().route("/", post(breaks).layer(layer))).await;
    for _ in 0..2 {
        send(service.post("/", "k")).await.assert_problem(500, "result_not_kept");
    }
    assert_eq!(service.runs(), 1);
}
