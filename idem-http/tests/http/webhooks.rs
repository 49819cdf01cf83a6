//! The webhook preset.

use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse as _;
use axum::routing::post;
use http::request::Builder;
use http::{HeaderName, Request};
use idem::admin::{Expected, InspectReply, Status};
use idem::http::{Admission, IdempotencyLayer, Problem, webhook_key};
use idem::{Engine, ErrorKind, Fallback, MemoryStore, OnCrash, OnOutage, Policy, RedisStore};
use tokio::time::sleep;
use tower_http::compression::CompressionLayer;

use crate::direct::{KEY, call, counter, shared};
use crate::support::{LONG, engine, eventually, redis};

const DAY: Duration = Duration::from_hours(24);

fn delivery(uri: &str) -> Builder {
    Request::post(uri).header("webhook-id", "msg_1")
}

#[tokio::test]
async fn either_header_identifies_a_message_whatever_its_body() {
    let app = counter().layer(shared().name("hooks").webhook());
    for (header, body) in [("svix-id", "sent at 1"), ("svix-id", "sent at 2"), ("webhook-id", "sent at 3")] {
        assert_eq!(call(&app, Request::post("/").header(header, "msg_1"), body).await.text(), "1");
    }
    call(&app, Request::post("/"), "").await.assert_problem(400, "invalid_key");
    assert_eq!(call(&app, delivery("/").header("svix-id", "msg_1"), "").await.text(), "1");
    call(&app, delivery("/").header("svix-id", "msg_2"), "").await.assert_problem(400, "invalid_key");
    assert_eq!(call(&app, Request::get("/"), "").await.text(), "2");
}

#[tokio::test]
async fn a_duplicate_succeeds_even_if_its_response_was_discarded() {
    let app = counter().layer(shared().webhook().policy(Policy::inherit().discard_result()));
    for text in ["1", ""] {
        let answer = call(&app, delivery("/"), "").await;
        assert_eq!((answer.status, answer.text()), (200, text));
    }
}

#[tokio::test]
async fn a_duplicate_succeeds_even_if_its_response_was_too_large_to_store() {
    let app = counter().layer(shared().webhook().policy(Policy::inherit().max_result(1)));
    for text in ["1", ""] {
        let answer = call(&app, delivery("/"), "").await;
        assert_eq!((answer.status, answer.text()), (200, text));
    }
}

/// Erases every stored response, as an operator does for a customer.
async fn erase_all(engine: &Engine) {
    let mut listing = engine.list(None);
    while let Some(page) = listing.next_page().await.expect("a page") {
        for found in page {
            if let InspectReply::Known(known) = found.reply
                && known.status == Status::Completed
            {
                engine.amend(&found.identity, Expected::of(&known)).erase().await.expect("an erasure");
            }
        }
    }
}

#[tokio::test]
async fn a_duplicate_succeeds_without_running_after_an_erasure() {
    let apps: [fn(IdempotencyLayer) -> Router; 4] = [
        |layer| counter().layer(layer.webhook()),
        |layer| counter().layer(layer.webhook().policy(Policy::inherit().discard_result())),
        |layer| counter().layer(layer.webhook().policy(Policy::inherit().at_most_once())),
        |layer| counter().layer(layer.clone().webhook()).layer(layer),
    ];
    for app in apps {
        let engine = Engine::in_memory();
        let app = app(IdempotencyLayer::shared(&engine).name("hooks"));
        let deliver = async |uri, key| call(&app, delivery(uri).header("idempotency-key", key), "").await;
        assert_eq!(deliver("/", KEY).await.text(), "1");
        erase_all(&engine).await;
        let answer = deliver("/", KEY).await;
        assert_eq!((answer.status, answer.text(), answer.is_replay()), (200, "", true));
        assert_eq!(deliver("/other", "the key of another request").await.text(), "2");
    }
}

#[tokio::test]
async fn each_endpoint_handles_a_message_once() {
    let layer = shared().name("hooks").webhook();
    let hook = Router::new().route("/", post(async || uuid::Uuid::new_v4().to_string()).layer(layer.clone()));
    let nested = Router::new().nest("/a", hook.clone()).nest("/b", hook);
    for app in [nested, counter().layer(shared().webhook())] {
        for is_replay in [false, true] {
            for uri in ["/a", "/b", "/a?shop=1", "/a?shop=2"] {
                let answer = call(&app, delivery(uri), "").await;
                assert_eq!((answer.status, answer.is_replay()), (200, is_replay), "{uri}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_explicit_retention_shortens_the_preset() {
    let refusing = Policy::new().on_crash(OnCrash::Refuse);
    let week = Policy::inherit().retention(7 * DAY);
    let lasting = Engine::builder(MemoryStore::new()).policy(Policy::new().retention(90 * DAY)).build().unwrap();
    for (layer, days) in [
        (shared().webhook(), 30),
        (shared().webhook().policy(refusing), 30),
        (shared().policy(refusing).webhook(), 30),
        (shared().webhook().policy(week), 7),
        (shared().policy(week).webhook(), 7),
        (shared().policy(week).webhook().policy(Policy::inherit()), 7),
        (IdempotencyLayer::shared(&lasting).name("refusing").webhook().policy(refusing), 90),
        (IdempotencyLayer::shared(&lasting).name("http").webhook(), 90),
    ] {
        let app = counter().layer(layer);
        for (pause, run) in [(0, "1"), (days - 1, "1"), (2, "2")] {
            sleep(pause * DAY).await;
            assert_eq!(call(&app, delivery("/"), "").await.text(), run, "{days} days");
        }
    }
}

#[tokio::test]
async fn other_options_apply_in_any_order() {
    let header = HeaderName::from_static("x-github-delivery");
    let options = |layer: IdempotencyLayer| layer.header(header.clone()).compare_with(|_, body| Some(body.to_vec()));
    for layer in [options(shared()).webhook(), options(shared().webhook())] {
        let app = counter().layer(layer);
        for (body, status) in [("a", 200), ("b", 422)] {
            assert_eq!(call(&app, Request::post("/").header(&header, "1"), body).await.status, status);
        }
    }
}

#[tokio::test]
async fn the_preset_works_inside_a_general_layer() {
    let outer = shared();
    let app = counter().layer(outer.clone().webhook()).layer(outer);
    for key in [KEY, "a new key for each delivery"] {
        assert_eq!(call(&app, delivery("/").header("idempotency-key", key), key).await.text(), "1");
    }
}

#[tokio::test]
async fn the_stored_key_is_frozen_and_hides_the_url() {
    let server = redis();
    let app = counter().layer(IdempotencyLayer::shared(&engine(&server, Policy::new())).name("hooks").webhook());
    call(&app, delivery("/hooks?token=secret"), "").await;
    let key = server.command(&["RANDOMKEY"]).unwrap().text().unwrap();
    assert_eq!(key, "idem:{hooks::msg_1@bcbcdd7e15a0e522adba63aceff28a0c}");
}

#[tokio::test]
async fn a_message_is_forgotten_by_its_id_at_one_endpoint() {
    let server = redis();
    for engine in [engine(&server, Policy::new()), Engine::in_memory()] {
        let hooks = counter().layer(IdempotencyLayer::shared(&engine).name("hooks").webhook());
        let app = Router::new().nest_service("/v1", hooks);
        // The second ID is long enough for its identity to be hashed.
        for id in ["msg:1@a", &"x".repeat(255)] {
            let is_replay = async |uri| call(&app, Request::post(uri).header("webhook-id", id), "").await.is_replay();
            assert!(!is_replay("/v1/a?shop=1").await);
            assert!(!is_replay("/v1/a?shop=2").await);

            let key = webhook_key(id, &"https://example.com/v1/a?shop=1".parse().unwrap());
            assert_eq!(engine.operation("hooks").key(&key).forget().await, Ok(true));
            assert!(!is_replay("/v1/a?shop=1").await);
            assert!(is_replay("/v1/a?shop=2").await);
        }
    }
}

#[tokio::test]
async fn a_message_is_forgotten_by_its_id_during_a_migration() {
    let server = redis();
    let old = counter().layer(IdempotencyLayer::shared(&engine(&server, Policy::new())).name("old").webhook());
    call(&old, delivery("/a"), "").await;

    let fallback = Fallback::new().store(RedisStore::from_url(&server.url()).unwrap()).renamed("old", "hooks");
    let engine = Engine::builder(MemoryStore::new()).store_timeout(LONG).fallback(fallback).build().unwrap();
    let app = counter().layer(IdempotencyLayer::shared(&engine).name("hooks").webhook());
    assert!(call(&app, delivery("/a"), "").await.is_replay());

    let key = webhook_key("msg_1", &"/a".parse().unwrap());
    assert_eq!(engine.operation("hooks").key(&key).forget().await, Ok(true));
    assert!(!call(&app, delivery("/a"), "").await.is_replay());
}

#[tokio::test]
async fn only_run_unprotected_handles_events_during_an_outage_and_their_duplicates_run_again() {
    let advice = "`on_outage(OnOutage::RunUnprotected)`";
    assert!(include_str!("../../../docs/webhooks.md").contains(advice));
    let server = redis();
    let proxy = test_support::Proxy::start(server.port()).unwrap();
    let engine = Engine::new(RedisStore::from_url(&proxy.url()).unwrap());
    let layer = IdempotencyLayer::shared(&engine).name("hooks").webhook();
    let handler = counter();
    let refusing = handler.clone().layer(layer.clone());
    let unprotected = handler.layer(layer.policy(Policy::inherit().on_outage(OnOutage::RunUnprotected)));
    let event = |id: u32| Request::post("/").header("webhook-id", id);

    proxy.refuse(true);
    for id in 1..=5 {
        call(&refusing, event(id), "").await.assert_problem(503, "store_error");
        assert_eq!(call(&unprotected, event(id), "").await.text(), id.to_string());
    }

    proxy.refuse(false);
    eventually(async || engine.ready().await.is_ok()).await;
    assert_eq!(call(&unprotected, event(1), "").await.text(), "6");
}

#[tokio::test(start_paused = true)]
async fn a_delivery_after_a_crash_gets_503_until_it_can_take_over() {
    let layer = shared().name("hooks").webhook();
    let event = || Request::post("/").header("webhook-id", "evt_1");
    let crashing = Router::new().fallback(std::future::pending::<()>).layer(layer.clone().cancel_on_disconnect());
    tokio::time::timeout(Duration::from_secs(1), call(&crashing, event(), "")).await.unwrap_err();
    sleep(Duration::from_secs(20)).await;

    let app = counter().layer(layer);
    let early = call(&app, event(), "").await;
    early.assert_problem(503, "conflict");
    assert_eq!(early.header("retry-after"), None);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(call(&app, event(), "").await.text(), "1");
}

#[tokio::test]
async fn the_delay_of_a_nested_call_does_not_reach_the_sender() {
    let engine = Engine::in_memory();
    engine.shutdown(Duration::ZERO).await;
    let handler = async move || {
        let nested = engine.operation("nested").key("k").run(async |_| Ok::<_, idem::Error>(()));
        nested.await.map_err(Problem::from)
    };
    let app = Router::new().fallback(handler);
    assert_eq!(call(&app, delivery("/"), "").await.header("retry-after"), Some("1"));
    let answer = call(&app.layer(shared().webhook()), delivery("/"), "").await;
    assert_eq!((answer.status, answer.header("retry-after")), (503, None));
}

#[tokio::test]
async fn a_compressed_problem_of_the_handler_is_replaced_with_its_headers() {
    let conflict = crate::direct::app(|_| ([("retry-after", "7")], Problem::from(ErrorKind::InFlight)));
    let app = conflict.layer(CompressionLayer::new()).layer(shared().webhook());
    let answer = call(&app, delivery("/").header("accept-encoding", "gzip"), "").await;
    answer.assert_problem(503, "conflict");
    assert_eq!((answer.header("content-encoding"), answer.header("retry-after")), (None, Some("7")));
}

#[tokio::test]
async fn a_retryable_problem_that_admit_returns_gets_503_too() {
    for (kind, status) in [(ErrorKind::InFlight, 503), (ErrorKind::Mismatch, 422)] {
        let layer = shared().webhook().admit(move |_, _| Admission::refuse(Problem::from(kind).into_response()));
        assert_eq!(call(&counter().layer(layer), delivery("/"), "").await.status, status);
    }
}
