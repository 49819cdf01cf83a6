//! Deploys that add, remove or change nested layers.

use std::num::NonZeroU32;
use std::time::Duration;

use axum::Router;
use axum::middleware::{map_request, map_response};
use axum::response::Response;
use futures_util::future::join_all;
use http::StatusCode;
use idem::http::IdempotencyLayer;
use idem::{Engine, OnConflict, OnCrash, OnOutage, Policy};

use crate::direct::{app, call, counter, post, shared};
use crate::nesting::per;
use crate::support::{Answer, LONG, on_both};

const WEEK: Policy = Policy::new().retention(Duration::from_hours(7 * 24));
const WAIT: Policy = Policy::new().on_conflict(OnConflict::Wait(LONG));

async fn ask(app: &Router) -> Answer {
    call(app, post("/").header("tenant", "acme").header("user", "ann"), "").await
}

fn acme(engine: &Engine) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, |_| Some("acme")).name("http")
}

/// Stores records where 3193f33 did for a stack of layers with these scopes.
fn released(engine: &Engine, scopes: &'static [&str]) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |_| Some(("nested", scopes.to_vec()))).name("http")
}

async fn stamp(mut response: Response) -> Response {
    response.headers_mut().append("stamp", 1.into());
    response
}

#[tokio::test]
async fn an_inner_layer_with_its_own_settings_keeps_its_record_where_3193f33_does() {
    let engine = Engine::in_memory();
    let outer = acme(&engine);
    let stacks: [(Vec<IdempotencyLayer>, &[&str]); 4] = [
        (vec![outer.clone().policy(WEEK)], &["acme", "acme"]),
        (vec![outer.clone().verdict(Into::into)], &["acme", "acme"]),
        (vec![per("user", &engine), outer.clone()], &["acme", "ann"]),
        (vec![per("user", &engine), outer.clone().policy(WEEK)], &["acme", "acme", "ann"]),
    ];
    for (at, (inner, scopes)) in stacks.into_iter().enumerate() {
        let handler = counter();
        let name = at.to_string();
        let stack = inner.into_iter().fold(handler.clone(), |stack, layer| stack.layer(layer.name(name.clone())));
        assert_eq!(ask(&stack.layer(outer.clone().name(name.clone()))).await.text(), "1");
        assert_eq!(ask(&handler.layer(released(&engine, scopes).name(name))).await.text(), "1", "stack {at}");
    }
}

#[tokio::test]
async fn duplicates_do_not_use_up_the_attempts_of_a_clone() {
    for limit in 1..=3 {
        let outer = shared().policy(Policy::new().max_attempts(NonZeroU32::new(limit).expect("not zero")));
        let handler = app(move |run| if run < limit as usize { StatusCode::BAD_GATEWAY } else { StatusCode::OK });
        let app = handler.layer(outer.clone().verdict(Into::into)).layer(outer);
        for attempt in 1..=6 {
            assert_eq!(ask(&app).await.status, if attempt < limit { 502 } else { 200 });
        }
    }
}

#[tokio::test]
async fn an_inner_layer_that_waits_or_fails_open_is_served() {
    for policy in [WAIT, Policy::new().on_outage(OnOutage::RunUnprotected)] {
        let outer = shared();
        let app = counter().layer(outer.clone().policy(policy)).layer(outer);
        assert_eq!((ask(&app).await.text(), ask(&app).await.text()), ("1", "1"));
    }
}

#[tokio::test]
async fn a_shared_layer_inside_a_scoped_one_accepts_short_keys() {
    let engine = Engine::in_memory();
    let app = counter().layer(IdempotencyLayer::shared(&engine).name("http")).layer(acme(&engine));
    assert_eq!(call(&app, http::Request::post("/").header("idempotency-key", "k"), "").await.text(), "1");
}

#[tokio::test(start_paused = true)]
async fn duplicates_wait_at_an_inner_layer_with_its_own_record() {
    let engine = Engine::in_memory();
    let slow = Router::new().fallback(|| tokio::time::sleep(LONG / 2));
    let app = slow.layer(per("user", &engine).policy(WAIT)).layer(acme(&engine));
    let after = async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        ask(&app).await.is_replay()
    };
    assert_eq!(join_all([0, 1, 2].map(|seconds| after(seconds * 2))).await, [false, true, true]);
}

#[tokio::test]
async fn duplicates_do_not_use_up_the_attempts_of_the_outer_layer() {
    on_both(async |engine| {
        let outer = acme(&engine).policy(Policy::new().max_attempts(NonZeroU32::new(3).expect("not zero")));
        let app = counter().layer(per("user", &engine)).layer(outer);
        for _ in 0..6 {
            assert_eq!(ask(&app).await.text(), "1");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_inner_layer_refuses_to_run_after_a_crash() {
    let outer = shared().cancel_on_disconnect();
    let inner = outer.clone().policy(Policy::new().on_crash(OnCrash::Refuse));
    let app = Router::new().fallback(|| tokio::time::sleep(LONG)).layer(inner).layer(outer);
    tokio::time::timeout(LONG / 2, ask(&app)).await.expect_err("a timeout");
    tokio::time::sleep(2 * LONG).await;
    for _ in 0..2 {
        ask(&app).await.assert_problem(409, "unknown_outcome");
    }
}

#[tokio::test]
async fn middleware_between_the_layers_shapes_each_response_once() {
    for is_old in [false, true] {
        let engine = Engine::in_memory();
        let handler = counter();
        if is_old {
            call(&handler.clone().layer(released(&engine, &["acme", "acme"])), post("/"), "rewritten").await;
        }
        let rewrite = async |request: axum::extract::Request| request.map(|_| axum::body::Body::from("rewritten"));
        let app = handler.layer(acme(&engine).policy(WEEK)).layer(map_response(stamp)).layer(map_request(rewrite));
        let app = app.layer(acme(&engine));
        for _ in 0..2 {
            let answer = ask(&app).await;
            assert_eq!((answer.text(), answer.headers.get_all("stamp").iter().count()), ("1", 1));
        }
    }
}

#[tokio::test]
async fn adding_an_outer_layer_without_another_scope_hides_no_record() {
    let engine = Engine::in_memory();
    let old = counter().layer(acme(&engine).name("charge"));
    for stack in
        [&old, &old.clone().layer(acme(&engine)), &old.clone().layer(IdempotencyLayer::shared(&engine).name("http"))]
    {
        assert_eq!(ask(stack).await.text(), "1");
    }
}

#[tokio::test(start_paused = true)]
async fn an_inner_policy_inherits_from_the_outer_layer_and_the_engine() {
    let engine = Engine::builder(idem::MemoryStore::new()).policy(WEEK).build().expect("a valid policy");
    let outer = acme(&engine).policy(Policy::inherit().max_result(1));
    let app = counter().layer(outer.clone().policy(Policy::inherit().on_crash(OnCrash::Refuse))).layer(outer);
    assert_eq!(ask(&app).await.text(), "1");
    tokio::time::sleep(WEEK.get_retention() / 2).await;
    ask(&app).await.assert_problem(500, "result_not_kept");
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_a_request_claim_with_an_inner_policy() {
    let engine = Engine::in_memory();
    let slow = async |request: axum::extract::Request| {
        tokio::time::sleep(LONG / 2).await;
        request
    };
    let app = counter().layer(acme(&engine).policy(WEEK)).layer(map_request(slow)).layer(acme(&engine));
    let shutdown = async {
        tokio::time::sleep(LONG / 4).await;
        engine.shutdown(LONG).await
    };
    let (answer, left) = tokio::join!(ask(&app), shutdown);
    assert_eq!((answer.text(), left), ("1", 0));
}

#[tokio::test(start_paused = true)]
async fn a_clone_with_its_own_policy_does_not_hold_the_outer_claim() {
    let outer = acme(&Engine::in_memory());
    let slow = Router::new().fallback(|| tokio::time::sleep(LONG / 2));
    let app = slow.layer(outer.clone().policy(WAIT)).layer(outer);
    let duplicate = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        ask(&app).await
    };
    let (first, duplicate) = tokio::join!(ask(&app), duplicate);
    assert_eq!((first.status, duplicate.status, duplicate.is_replay()), (200, 200, true));
}
