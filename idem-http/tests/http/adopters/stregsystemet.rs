//! Stregsystemet: the last 256 responses of any status, by method, URL and `X-Idempotency-Key`, in one process.

use http::request::Builder;
use http::{Method, Request, StatusCode};
use idem::http::{Admission, IdempotencyLayer, Verdict};
use idem::{Engine, MemoryStore};

use crate::direct::{app, call, counter};

fn idempotency() -> IdempotencyLayer {
    let engine = Engine::new(MemoryStore::bounded(256));
    IdempotencyLayer::new(&engine, |request| Some((request.method.to_string(), request.uri.to_string())))
        .name("api")
        .admit(|request, _| match (&request.method, request.headers.get("x-idempotency-key")) {
            (&Method::POST | &Method::PATCH, Some(key)) => Admission::key(key),
            _ => Admission::pass(),
        })
        .compare_nothing()
        .verdict(|_| Verdict::Keep)
}

fn request(key: &str) -> Builder {
    Request::post("/buy").header("x-idempotency-key", key)
}

#[tokio::test]
async fn any_response_is_replayed_for_any_key() {
    let app = app(|run| (StatusCode::INTERNAL_SERVER_ERROR, run.to_string())).layer(idempotency());
    for body in ["beer", "cider"] {
        for (request, run) in
            [(request("0.5,1"), "1"), (request("0.5,1").method("PATCH"), "2"), (request("0.5,1").uri("/other"), "3")]
        {
            let answer = call(&app, request, body).await;
            assert_eq!((answer.status, answer.text()), (500, run));
        }
    }
    assert_eq!(call(&app, request("0.5,1").method("GET"), "").await.text(), "4");
}

#[tokio::test]
async fn only_the_last_256_responses_are_remembered() {
    let app = counter().layer(idempotency());
    for key in 1..=257 {
        call(&app, request(&key.to_string()), "").await;
    }
    for (key, run) in [("2", "2"), ("1", "258")] {
        assert_eq!(call(&app, request(key), "").await.text(), run);
    }
}
