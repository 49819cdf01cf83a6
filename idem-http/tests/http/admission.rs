//! The `admit` function, and the name of the replay header.

use http::{HeaderName, HeaderValue, Request, Response, StatusCode};
use idem::Engine;
use idem::http::{Admission, IdempotencyLayer};

use crate::direct::{KEY, call, counter, post, shared};

/// Takes the header as it is.
pub(crate) fn verbatim(layer: IdempotencyLayer) -> IdempotencyLayer {
    layer.admit(|request, default| request.headers.get("idempotency-key").map_or(default, Admission::key))
}

#[tokio::test]
async fn keys_of_existing_clients_can_be_accepted() {
    let strict = counter().layer(shared());
    let lenient = counter().layer(verbatim(shared()));
    let long = "k".repeat(300);
    let longer = "k".repeat(301);
    let keys: [&[u8]; 7] =
        [b"order,17", long.as_bytes(), longer.as_bytes(), b"1", b"\"open", "schlüssel".as_bytes(), b"\xff\xfe"];
    for (run, key) in (1..).zip(keys) {
        let request = || Request::post("/").header("idempotency-key", key);
        call(&strict, request(), "").await.assert_problem(400, "invalid_key");
        for is_replay in [false, true] {
            let answer = call(&lenient, request(), "").await;
            assert_eq!((answer.text(), answer.is_replay()), (&*format!("{run}"), is_replay));
        }
    }
    call(&lenient, Request::post("/").header("idempotency-key", " "), "").await.assert_problem(400, "invalid_key");
}

#[tokio::test]
async fn adding_the_function_moves_no_record() {
    let layer = shared();
    let app = counter();
    call(&app.clone().layer(layer.clone()), post("/"), "").await;
    assert!(call(&app.layer(verbatim(layer)), post("/"), "").await.is_replay());
}

#[tokio::test]
async fn a_request_that_passes_needs_no_scope_and_no_valid_key() {
    let layer =
        IdempotencyLayer::new(&Engine::in_memory(), |request| request.extensions.get::<u8>().copied()).name("http");
    let layer = layer.required().admit(|request, default| match request.extensions.get::<u8>() {
        Some(_) => default,
        None => Admission::pass(),
    });
    let app = counter().layer(layer);
    for (key, run) in [(KEY, "1"), (KEY, "2"), ("a,b", "3")] {
        assert_eq!(call(&app, Request::post("/").header("idempotency-key", key), "").await.text(), run);
    }
    call(&app, Request::post("/").extension(7_u8), "").await.assert_problem(400, "invalid_key");
    for _ in 0..2 {
        assert_eq!(call(&app, post("/").extension(7_u8), "").await.text(), "4");
    }
}

#[tokio::test]
async fn the_function_sees_every_method_and_earlier_decisions() {
    let refusal = || Response::builder().status(StatusCode::IM_A_TEAPOT).body(String::new()).unwrap();
    let layer = verbatim(shared())
        .admit(move |request, earlier| if request.uri == "/closed" { Admission::refuse(refusal()) } else { earlier });
    let app = counter().layer(layer);
    assert_eq!(call(&app, post("/closed"), "").await.status, 418);
    for _ in 0..2 {
        assert_eq!(call(&app, post("/").method("DELETE"), "").await.text(), "1");
    }
}

#[tokio::test]
async fn an_inner_layer_shares_the_record_only_under_the_same_key() {
    let outer = verbatim(shared().name("pay"));
    let app = counter();
    call(&app.clone().layer(outer.clone()).layer(outer.clone()), post("/"), "").await;
    assert!(call(&app.layer(outer.clone()), post("/"), "").await.is_replay());

    let by_order = outer.clone().admit(|request, _| Admission::key(&request.headers["order"]));
    let app = counter().layer(by_order).layer(outer);
    for (key, order, run) in [("a", "1", "1"), ("b", "1", "1"), ("a", "2", "2")] {
        let request = Request::post("/").header("idempotency-key", key).header("order", order);
        assert_eq!(call(&app, request, "").await.text(), run);
    }
}

#[tokio::test]
async fn the_replay_header_can_be_named() {
    let outer = shared().replay_header(HeaderName::from_static("x-cache"), HeaderValue::from_static("hit"));
    let inner = IdempotencyLayer::new(&Engine::in_memory(), |_| Some(1)).name("http");
    for app in [counter().layer(outer.clone().name("alone")), counter().layer(inner).layer(outer)] {
        for marked in [None, Some("hit")] {
            let answer = call(&app, post("/"), "").await;
            assert_eq!((answer.header("x-cache"), answer.is_replay()), (marked, false));
        }
    }
}
