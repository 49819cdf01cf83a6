//! Deploys that add, remove or change nested layers.

use std::num::NonZeroU32;
use std::time::Duration;

use axum::Router;
use axum::middleware::{map_request, map_response};
use axum::response::Response;
use futures_util::future::join_all;
use http::StatusCode;
use idem::http::IdempotencyLayer;
use idem::{Attempt, Engine, OnConflict, OnCrash, OnOutage, Policy};

use crate::direct::{app, call, counter, post, shared};
use crate::nesting::per;
use crate::support::{Answer, LONG, on_both};

const WEEK: Policy = Policy::new().retention(Duration::from_secs(7 * 86_400));
const WAIT: Policy = Policy::new().on_conflict(OnConflict::Wait(LONG));

async fn ask(app: &Router) -> Answer {
    call(app, post("/").header("tenant", "acme").header("user", "ann"), "").await
}

fn acme(engine: &Engine) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, |_| Some("acme"))
}

/// Stores records where 3193f33 did for a stack of layers with these scopes.
fn released(engine: &Engine, scopes: &'static [&str]) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |_| Some(("nested", scopes.to_vec())))
}

async fn stamp(mut response: Response) -> Response {
    response.headers_mut().append("stamp", 1.into());
    response
}

#[tokio::test]
async fn the_options_of_an_inner_layer_do_not_move_the_record() {
    on_both(async |engine| {
        for first in 0..6 {
            let (handler, outer) = (counter(), acme(&engine).name(first.to_string()));
            let stacks = [
                handler.clone().layer(outer.clone().policy(WEEK)),
                handler.clone().layer(outer.clone().verdict(Into::into)),
                handler.clone().layer(outer.clone().omit_headers(|_| true)),
                handler.clone().layer(acme(&engine).policy(WEEK)),
                handler.clone().layer(outer.clone()),
                handler,
            ]
            .map(|stack| stack.layer(outer.clone()));
            for stack in [&stacks[first]].into_iter().chain(&stacks) {
                assert_eq!(ask(stack).await.text(), "1", "first served by stack {first}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn concurrent_duplicates_run_once_while_an_inner_policy_is_removed() {
    on_both(async |engine| {
        let (handler, outer) = (counter(), acme(&engine).policy(WAIT));
        let old = handler.clone().layer(outer.clone().policy(WAIT.retention(100 * LONG))).layer(outer.clone());
        let new = handler.layer(outer);
        for answer in join_all([&old, &new, &old, &old, &new].map(ask)).await {
            assert_eq!(answer.text(), "1");
        }
    })
    .await;
}

#[tokio::test]
async fn an_inner_policy_changes_neither_the_downstream_key_nor_the_attempt_count() {
    let handler = Router::new().fallback(async |attempt: axum::Extension<Attempt>| {
        assert_eq!(attempt.fence(), Attempt::current().fence());
        (StatusCode::BAD_GATEWAY, [("attempt", attempt.number())], attempt.downstream_key("bank"))
    });
    let outer = shared();
    let first = ask(&handler.clone().layer(outer.clone().policy(WEEK)).layer(outer.clone())).await;
    let second = ask(&handler.layer(outer)).await;
    assert_eq!(
        (first.text(), first.header("attempt"), second.header("attempt")),
        (second.text(), Some("1"), Some("2"))
    );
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
    let app = counter().layer(IdempotencyLayer::shared(&engine)).layer(acme(&engine));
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
        let (engine, handler) = (Engine::in_memory(), counter());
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
async fn a_released_nested_record_is_continued_without_the_option_that_placed_it() {
    let engine = Engine::in_memory();
    let handler = app(|run| (if run == 1 { StatusCode::BAD_GATEWAY } else { StatusCode::OK }, run.to_string()));
    let (old, outer) = (handler.clone().layer(released(&engine, &["acme", "acme"])), acme(&engine));
    let new = handler.layer(outer.clone()).layer(outer);
    for (stack, run) in [(&old, "1"), (&new, "2"), (&old, "2"), (&new, "2")] {
        assert_eq!(ask(stack).await.text(), run);
    }
}

#[tokio::test]
async fn the_policy_of_a_middle_layer_does_not_hide_the_innermost_record() {
    for (first, scopes) in [(0, &["acme", "acme", "ann"][..]), (1, &["acme", "ann"])] {
        let (engine, handler) = (Engine::in_memory(), counter());
        let outer = acme(&engine);
        let stacks = [outer.clone().policy(WEEK), outer.clone()]
            .map(|middle| handler.clone().layer(per("user", &engine)).layer(middle).layer(outer.clone()));
        for stack in [&stacks[first], &stacks[1 - first], &handler.layer(released(&engine, scopes))] {
            assert_eq!(ask(stack).await.text(), "1");
        }
    }
}

#[tokio::test]
async fn adding_an_outer_layer_without_another_scope_hides_no_record() {
    let engine = Engine::in_memory();
    let old = counter().layer(acme(&engine).name("charge"));
    for stack in [&old, &old.clone().layer(acme(&engine)), &old.clone().layer(IdempotencyLayer::shared(&engine))] {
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
async fn shutdown_lets_a_request_claim_again_with_an_inner_policy() {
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
