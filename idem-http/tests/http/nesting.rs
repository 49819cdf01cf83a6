//! Layers inside layers, and annotated functions inside handlers.

use std::time::Duration;

use axum::Router;
use http::{Request, StatusCode};
use idem::http::{IdempotencyLayer, Problem, Verdict};
use idem::{Attempt, Engine, ErrorKind, Policy, idempotent, with_engine};

use crate::direct::{app, call, counter, matches, post, shared};
use crate::support::{LONG, engine, on_both, redis};

pub(crate) fn per(header: &'static str, engine: &Engine) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |request| Some(request.headers.get(header)?.to_str().ok()?.to_owned()))
        .name("http")
}

#[tokio::test]
async fn the_scopes_of_nested_layers_both_apply() {
    on_both(async |engine| {
        let app = counter().layer(per("user", &engine)).layer(per("tenant", &engine));
        for is_replay in [false, true] {
            for (tenant, user, run) in [("acme", "ann", "1"), ("acme", "bob", "2"), ("globex", "ann", "3")] {
                let answer = call(&app, post("/").header("tenant", tenant).header("user", user), "").await;
                assert_eq!((answer.text(), answer.is_replay()), (run, is_replay));
            }
        }
    })
    .await;
}

/// The downstream key is derived from the record's identity, so this also pins where the record is stored.
#[tokio::test]
async fn the_identity_of_a_nested_record_is_frozen() {
    let engine = Engine::in_memory();
    let app = app(|_| Attempt::current().downstream_key("step"));
    let app = app
        .layer(per("user", &engine))
        .layer(per("tenant", &engine))
        .layer(IdempotencyLayer::shared(&engine).name("http"));
    assert_eq!(
        call(&app, post("/").header("tenant", "a:b").header("user", "ann"), "").await.text(),
        "b0cdb94a846dd3367afefe4cf78a605d"
    );
}

#[tokio::test]
async fn a_user_with_the_id_of_the_tenant_shares_no_response() {
    let engine = Engine::in_memory();
    let app = counter().layer(per("user", &engine)).layer(per("tenant", &engine));
    for user in ["1", "2"] {
        assert_eq!(call(&app, post("/").header("tenant", "1").header("user", user), "").await.text(), user);
    }
}

#[tokio::test(start_paused = true)]
async fn the_options_of_an_inner_layer_apply() {
    let outer = shared();
    let inner = outer.clone().verdict(|_| Verdict::Keep).policy(Policy::new().retention(LONG)).max_request(3);
    let app = app(|run| (StatusCode::BAD_GATEWAY, run.to_string())).layer(inner).layer(outer);
    call(&app, post("/"), "long").await.assert_problem(413, "too_large");
    assert_eq!((call(&app, post("/"), "").await.text(), call(&app, post("/"), "").await.text()), ("1", "1"));
    tokio::time::sleep(2 * LONG).await;
    assert_eq!(call(&app, post("/"), "").await.text(), "2");
}

#[tokio::test]
async fn an_outer_record_that_was_handed_over_expires_with_the_retention() {
    let server = redis();
    let engine = engine(&server, Policy::new().retention(100 * LONG));
    let outer = IdempotencyLayer::shared(&engine).name("http");
    for (name, inner) in [("user", per("user", &engine)), ("clone", outer.clone().verdict(Into::into))] {
        let app = counter().layer(inner.name(name)).layer(outer.clone().name(name));
        for _ in 0..2 {
            assert_eq!(call(&app, post("/").header("user", "ann"), "").await.text(), "1");
            let ttl = server.command(&["TTL", &format!("idem:{{{name}::{}}}", crate::direct::KEY)]).unwrap();
            assert!((2900..=3000).contains(&ttl.int().unwrap()), "{name}: {ttl:?}");
        }
    }
}

#[tokio::test]
async fn an_option_that_the_outer_layer_defeats_is_an_error() {
    let app = counter().layer(shared().compare_nothing()).layer(shared());
    call(&app, post("/"), "").await.assert_problem(500, "config");
}

#[tokio::test]
async fn a_required_key_overrides_the_policy() {
    let app = counter().layer(shared().policy(Policy::new().run_without_key()).required());
    call(&app, Request::post("/"), "").await.assert_problem(400, "invalid_key");
}

#[tokio::test]
async fn the_prefix_of_a_nested_router_is_compared() {
    let nested = |uri: &str| (post("/refund").extension(axum::extract::OriginalUri(uri.parse().expect("a URI"))), "");
    assert!(!matches(shared(), ["/orders/1/refund", "/orders/2/refund"].map(nested)).await);
}

#[idempotent(name = "step", key = order)]
async fn step(order: u32) -> Result<String, idem::Error> {
    detached_step(order).await
}

#[idempotent(name = "detached_step", key = order, detach)]
async fn detached_step(order: u32) -> Result<String, idem::Error> {
    Ok(order.to_string())
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_a_handler_finish_its_steps() {
    let engine = Engine::in_memory();
    let handler = async || {
        tokio::time::sleep(Duration::from_secs(2)).await;
        step(7).await.map_err(Problem::from)
    };
    let app = Router::new().fallback(handler).layer(IdempotencyLayer::shared(&engine).name("http"));
    let shutdown = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(engine.shutdown(Duration::ZERO).await, 1);
        // A running call of another engine doesn't get in.
        let other =
            Engine::in_memory().operation("other").key("k").run(async |_| with_engine(engine.clone(), step(8)).await);
        assert_eq!(other.await.map_err(|error| error.kind()), Err(ErrorKind::ShutDown));
        engine.shutdown(LONG).await
    };
    let (answer, left) = tokio::join!(call(&app, post("/"), ""), shutdown);
    assert_eq!((answer.text(), left), ("7", 0));
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_a_disconnected_request_pass_an_inner_layer() {
    let engine = Engine::in_memory();
    let slow = IdempotencyLayer::with_async_scope(&engine, async |_| {
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok::<_, http::Response<String>>("ann")
    })
    .name("http");
    let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
    let handler = move || async move { sender.send(step(7).await).expect("a receiver") };
    let app = Router::new().fallback(handler).layer(slow).layer(IdempotencyLayer::shared(&engine).name("http"));
    tokio::time::timeout(Duration::from_secs(1), call(&app, post("/"), "")).await.expect_err("a timeout");
    assert_eq!(engine.shutdown(LONG).await, 0);
    assert_eq!(results.try_recv(), Ok(Ok("7".to_owned())));
}

#[tokio::test]
async fn no_user_gets_the_response_of_another_if_the_layer_that_separates_them_finds_no_key() {
    let stacks: [fn(IdempotencyLayer, IdempotencyLayer) -> Router; 2] = [
        |user, tenant| counter().layer(user).layer(tenant),
        |user, tenant| counter().layer(tenant.clone().verdict(Into::into)).layer(user).layer(tenant),
    ];
    for stack in stacks {
        let engine = Engine::in_memory();
        let app =
            stack(per("user", &engine).header(http::HeaderName::from_static("request-id")), per("tenant", &engine));
        let send = async |user| call(&app, post("/").header("tenant", "acme").header("user", user), "").await;
        assert_eq!(send("ann").await.text(), "1");
        send("bob").await.assert_problem(409, "result_not_kept");
    }
}

#[tokio::test]
async fn a_clone_without_a_key_keeps_users_apart_if_middleware_has_narrowed_its_scope() {
    let narrow = |mut request: Request<axum::body::Body>| async {
        let user = request.headers()["user"].clone();
        request.headers_mut().insert("tenant", user);
        request
    };
    for (user, second) in [("ann", 409), ("acme", 200)] {
        let outer = per("tenant", &Engine::in_memory());
        let inner = outer.clone().header(http::HeaderName::from_static("request-id"));
        let app = counter().layer(inner).layer(axum::middleware::map_request(narrow)).layer(outer);
        let send = async |user| call(&app, post("/").header("tenant", "acme").header("user", user), "").await;
        assert_eq!(send(user).await.text(), "1");
        assert_eq!(send("bob").await.status, second);
    }
}
