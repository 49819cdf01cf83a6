//! The HTTP layer's names, nested scopes and comparisons, as of 3193f33.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderName, Request, Response};
use axum::{Router, routing::post};
use idem::http::IdempotencyLayer;
use idem::{Engine, Policy};
use tower::{Layer, Service, ServiceExt};

use crate::names::UNROUTED;

async fn stamp() -> String {
    crate::keys::stamp().expect("a stamp").to_string()
}

/// Returns stacks of layers, outermost first.
fn stacks(engine: &Engine) -> Vec<(&'static str, Vec<IdempotencyLayer>)> {
    let by = |name| {
        IdempotencyLayer::new(engine, move |parts| Some(parts.headers.get::<&str>(name)?.to_str().ok()?.to_owned()))
            .name(UNROUTED)
    };
    let outer = by("x-tenant");
    let (tenant, user, shared) =
        (|| outer.clone(), || by("x-user"), || IdempotencyLayer::shared(engine).name(UNROUTED));
    let policy = Policy::new().retention(Duration::from_hours(7 * 24));
    vec![
        ("tenant", vec![tenant()]),
        ("shared", vec![shared()]),
        ("named", vec![tenant().name("orders")]),
        (
            "async-scope",
            vec![
                IdempotencyLayer::with_async_scope(engine, async |_| Ok::<_, Response<Body>>(("eu", 7))).name(UNROUTED),
            ],
        ),
        ("compare-headers", vec![tenant().compare_headers([HeaderName::from_static("x-user")])]),
        ("compare-with", vec![tenant().compare_with(|_, body| Some(body.len()))]),
        ("compare-nothing", vec![tenant().compare_nothing()]),
        ("user-in-tenant", vec![tenant(), user()]),
        ("user-in-shared", vec![shared(), user()]),
        ("user-in-named", vec![tenant().name("orders"), user()]),
        ("shared-in-tenant", vec![tenant(), shared().required()]),
        ("shared-with-policy", vec![tenant(), shared().policy(policy)]),
        ("equal-scope", vec![tenant(), by("x-tenant")]),
        ("clone", vec![tenant(), tenant().required()]),
        ("clone-with-policy", vec![tenant(), tenant().policy(policy)]),
        ("clone-with-name", vec![tenant(), tenant().name("orders")]),
        ("three-layers", vec![tenant(), tenant().policy(policy), user()]),
    ]
}

async fn send<S, B>(service: S, case: String) -> String
where
    S: Service<Request<Body>, Response = Response<B>, Error = Infallible>,
    Response<B>: axum::response::IntoResponse,
{
    let request = Request::post("/v1/orders/7").header("idempotency-key", format!("0123456789-{case}"));
    let request = request.header("x-tenant", "acme").header("x-user", "ada").header("content-type", "application/json");
    let Ok(response) = service.oneshot(request.body(r#"{"cents": 5}"#.into()).expect("a request")).await;
    let (parts, body) = axum::response::IntoResponse::into_response(response).into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("a body");
    format!("{case}: {} {:?} {}", parts.status.as_u16(), parts.headers.get("idempotent-replayed"), body.escape_ascii())
}

/// Sends a request through each stack, with the outermost layer on the router and around it, where it sees no route.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let mut responses = Vec::new();
    for (case, mut layers) in stacks(engine) {
        let outer = layers.remove(0);
        let route = layers.into_iter().rfold(post(stamp), |route, layer| route.layer(layer));
        let router = Router::new().nest("/v1", Router::new().route("/orders/{id}", route));
        responses.push(send(router.clone().layer(outer.clone()), format!("{case}-routed")).await);
        responses.push(send(outer.layer(router), format!("{case}-unrouted")).await);
    }
    responses
}
