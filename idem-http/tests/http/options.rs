//! The layer's options, and its place in a `ServiceBuilder`.

use std::time::Duration;

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse as _;
use axum::{Extension, Router};
use http::{HeaderName, Method, Response, StatusCode, header};
use idem::http::{Admission, IdempotencyLayer, Problem, Verdict};
use idem::{Attempt, Engine, OnCrash, Outcome, Policy, idempotent, with_engine};
use tokio::time::{sleep, timeout};
use tower::ServiceBuilder;
use tower_http::cors::CorsLayer;
use tower_http::timeout::TimeoutLayer;

use crate::direct::{KEY, app, call, counter, matches, post, shared, typed};
use crate::frameworks::apps::actix;
use crate::support::{LONG, Tenant, engine, layer, redis, send};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test]
async fn the_layer_composes_in_either_order() {
    let limit = TimeoutLayer::with_status_code(StatusCode::REQUEST_TIMEOUT, LONG);
    let function = from_fn(|request: Request, next: Next| next.run(request));
    let stack = ServiceBuilder::new;
    for app in [
        counter().layer(stack().layer(CorsLayer::new()).layer(limit).layer(shared())),
        counter().layer(stack().layer(shared()).layer(limit).layer(CorsLayer::new())),
        counter().layer(stack().layer(function.clone()).layer(shared())),
        counter().layer(stack().layer(shared().for_axum()).layer(function)),
    ] {
        assert_eq!((call(&app, post("/"), "").await.text(), call(&app, post("/"), "").await.text()), ("1", "1"));
    }
}

#[tokio::test]
async fn the_comparison_is_configurable() {
    let host = |host| (post("/").header("host", host), "");
    let by_headers = || shared().compare_headers([header::HOST, header::IF_MATCH]);
    assert!(matches(shared(), ["a.test", "b.test"].map(host)).await);
    assert!(!matches(by_headers(), ["a.test", "b.test"].map(host)).await);
    assert!(matches(by_headers(), [host("A.test"), (post("http://a.test/"), "")]).await);
    assert!(
        !matches(by_headers().compare_nothing(), ["a", "A"].map(|tag| (post("/").header("if-match", tag), ""))).await
    );
    assert!(matches(shared().compare_nothing(), [(post("/a"), "1"), (post("/b"), "2")]).await);
    let constant = || shared().compare_with(|_, _| Some(()));
    assert!(matches(constant(), [(post("/a?1"), "1"), (post("/a?2"), "2")]).await);
    assert!(!matches(constant(), [(post("/a"), ""), (post("/b"), "")]).await);
    call(&counter().layer(constant()).layer(shared()), post("/"), "").await.assert_problem(500, "config");
}

#[tokio::test]
async fn an_async_scope_authorizes_replays() {
    let layer = IdempotencyLayer::with_async_scope(&Engine::in_memory(), |request| async move {
        tokio::task::yield_now().await;
        match request.extensions.get::<u8>() {
            Some(user) => Ok(*user),
            None => Err(StatusCode::FORBIDDEN.into_response()),
        }
    })
    .name("http");
    let app = counter().layer(layer);
    for (user, run) in [(7_u8, "1"), (8, "2"), (7, "1")] {
        assert_eq!(call(&app, post("/").extension(user), "").await.text(), run);
    }
    assert_eq!(call(&app, post("/"), "").await.status, 403);
}

#[tokio::test]
async fn errors_can_have_the_format_of_the_service() {
    let engine = Engine::in_memory();
    engine.shutdown(LONG).await;
    let layer = IdempotencyLayer::shared(&engine).name("http");
    let app = counter().layer(layer.clone().render_errors(|problem, request| {
        assert!(problem.cause().and_then(idem::Error::extract).is_some());
        (problem.status(), format!("{} at {}", problem.code(), request.uri)).into_response()
    }));
    let answer = call(&app, post("/pay"), "").await;
    assert_eq!((answer.status, answer.text(), answer.header("retry-after")), (503, "shut_down at /pay", Some("1")));
    assert_eq!(call(&app, typed("application/grpc"), "").await.header("grpc-status"), Some("14"));
    let app = counter().layer(layer.render_errors(|problem, _| problem.documented_at("/errors").into_response()));
    assert_eq!(call(&app, post("/"), "").await.json()["type"], "/errors#shut_down");
}

/// Stores no response, and renders every 409 as an empty 422.
fn single_use_keys(per_user: IdempotencyLayer) -> IdempotencyLayer {
    per_user
        .name("api")
        .admit(|request, _| {
            let applies =
                [Method::POST, Method::PUT].contains(&request.method) && request.extensions.get::<Tenant>().is_some();
            let key = request.headers.get("idempotency-key").filter(|key| applies && key.len() <= 32);
            key.map_or(Admission::pass(), Admission::key)
        })
        .compare_nothing()
        .verdict(|_| Verdict::Keep)
        .policy(Policy::inherit().retention(Duration::from_mins(2)).discard_result())
        .render_errors(|problem, _| {
            let mut response = Response::new(String::new());
            *response.status_mut() = if problem.status() == StatusCode::CONFLICT {
                StatusCode::UNPROCESSABLE_ENTITY
            } else {
                problem.status()
            };
            response
        })
}

#[tokio::test]
async fn any_duplicate_gets_an_empty_422() {
    let service = actix(vec![single_use_keys(layer(&Engine::in_memory()))]);
    assert_eq!(send(service.post("/shop/200", "finished")).await.status, 200);
    assert_eq!(send(service.post("/shop/500", "failed")).await.status, 500);
    tokio::spawn(send(service.post("/shop/slow", "running")));
    service.shop.begun(3).await;
    for key in ["finished", "failed", "running"] {
        let duplicate = send(service.post("/shop/echo", key).body("another request")).await;
        assert_eq!((duplicate.status, duplicate.text(), service.runs()), (422, "", 3));
    }
}

#[tokio::test]
async fn headers_can_be_omitted() {
    let app = app(|_| ([("x-request-id", "1"), ("location", "/1")], "text"));
    let layer = shared();
    let omitting = app.clone().layer(layer.clone().omit_headers(|name| name != header::LOCATION));
    assert_eq!(call(&omitting, post("/"), "").await.header("x-request-id"), Some("1"));
    let replay = call(&app.layer(layer), post("/"), "").await;
    let has = |name| replay.headers.contains_key(HeaderName::from_static(name));
    assert_eq!(["x-request-id", "location", "content-type"].map(has), [false, true, true]);
}

#[tokio::test]
async fn keys_can_be_validated() {
    let layer = IdempotencyLayer::new(&Engine::in_memory(), |_| Some(1)).name("http");
    let app = counter().layer(layer.validate_key(|key| uuid::Uuid::try_parse(key).is_ok()));
    call(&app, Request::post("/").header("idempotency-key", "undefined"), "").await.assert_problem(400, "invalid_key");
    assert_eq!(call(&app, post("/"), "").await.text(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_timeout_can_block_the_key_in_either_order() {
    let hangs = Router::new().fallback(std::future::pending::<()>);
    let limit = TimeoutLayer::with_status_code(StatusCode::REQUEST_TIMEOUT, SECOND);
    let cancelling = shared().policy(Policy::new().on_crash(OnCrash::Refuse)).cancel_on_disconnect();
    let classifying = shared().verdict(|status| if status == 408 { Verdict::Unknown } else { status.into() });
    for app in [hangs.clone().layer(cancelling).layer(limit), hangs.layer(limit).layer(classifying)] {
        assert_eq!(call(&app, post("/"), "").await.status, 408);
        sleep(2 * LONG).await;
        call(&app, post("/"), "").await.assert_problem(409, "unknown_outcome");
    }
}

#[idempotent(name = "ship", key = order)]
async fn ship(order: u32) -> Result<Outcome<u32>, idem::Error> {
    Ok(order.into())
}

tokio::task_local! {
    static USER: ();
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_keeps_the_engine_but_no_other_task_local() {
    let handler = async || {
        let before = USER.try_with(|()| ()).is_ok();
        sleep(2 * SECOND).await;
        let is_replayed = ship(7).await?.is_replayed();
        Ok::<_, Problem>(format!("{before} {} {is_replayed}", USER.try_with(|()| ()).is_ok()))
    };
    for (layer, expected) in
        [(shared().override_current_engine(), "true false false"), (shared().keep_current_engine(), "true false true")]
    {
        let app = Router::new().fallback(handler).layer(layer);
        let current = Engine::in_memory();
        with_engine(current.clone(), ship(7)).await.expect("shipped");
        timeout(SECOND, with_engine(current, USER.scope((), call(&app, post("/"), "")))).await.expect_err("too slow");
        sleep(LONG).await;
        assert_eq!(call(&app, post("/"), "").await.text(), expected);
    }
}

#[tokio::test]
async fn a_request_without_a_key_has_an_unprotected_attempt() {
    let handler = async |Extension(attempt): Extension<Attempt>| attempt.is_protected().to_string();
    assert_eq!(call(&Router::new().fallback(handler).layer(shared()), Request::post("/"), "").await.text(), "false");
}

#[tokio::test]
async fn stored_responses_can_be_compressed() {
    let server = redis();
    let layer = IdempotencyLayer::shared(&engine(&server, Policy::new()))
        .name("http")
        .policy(Policy::new().compress_above(100));
    let app = app(|run| run.to_string().repeat(50_000)).layer(layer);
    for _ in 0..2 {
        assert_eq!(call(&app, post("/"), "").await.text(), "1".repeat(50_000));
    }
    let length =
        server.command(&["STRLEN", &format!("idem:{{http::{KEY}}}")]).expect("a reply").int().expect("a length");
    assert!((40..1000).contains(&length), "{length}");
}
