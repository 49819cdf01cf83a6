//! Sends one request through a stack of HTTP layers, for the calls of 37d4830 and later releases.

use axum::body::{Body, to_bytes};
use axum::http::{Request, request};
use axum::{Router, routing::post};
use idem::Engine;
use idem::http::IdempotencyLayer;
use tower::{Layer, ServiceExt};

use crate::names::UNROUTED;

/// Where the outermost layer is.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Placement {
    /// On the router.
    Routed,
    /// Around the router, where it sees no route.
    Unrouted,
}

/// Returns a layer whose scope is the value of a header.
pub(crate) fn scoped_by(engine: &Engine, header: &'static str) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |parts| Some(parts.headers.get(header)?.to_str().ok()?.to_owned()))
        .name(UNROUTED)
}

/// Starts a request from user `ada` of tenant `acme`.
pub(crate) fn request(uri: &str) -> request::Builder {
    Request::post(uri).header("x-tenant", "acme").header("x-user", "ada").header("content-type", "application/json")
}

/// Sends `request` through `layers`, outermost first, to the route `/v1/orders/{id}`, and describes the response.
pub(crate) async fn send(layers: &[IdempotencyLayer], placement: Placement, request: request::Builder) -> String {
    let (outer, inner) = layers.split_first().expect("a layer");
    let handler = post(async || crate::keys::stamp().expect("a stamp").to_string());
    let route = inner.iter().rfold(handler, |route, layer| route.layer(layer.clone()));
    let router = Router::new().nest("/v1", Router::new().route("/orders/{id}", route));
    let request = request.body(Body::from(r#"{"cents": 5}"#)).expect("a request");
    let Ok(response) = match placement {
        Placement::Routed => router.layer(outer.clone()).oneshot(request).await,
        Placement::Unrouted => outer.layer(router).oneshot(request).await.map(|response| response.map(Body::new)),
    };
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("a body");
    // Only the type of a problem is frozen, not its wording.
    let json = serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default();
    let body = json["type"].as_str().map_or_else(|| body.escape_ascii().to_string(), str::to_owned);
    let replayed = ["idempotent-replayed", "x-replayed"].into_iter().find(|name| parts.headers.contains_key(*name));
    format!("{placement:?} {} {replayed:?} {body}", parts.status.as_u16())
}
