//! Orders as HTTP requests.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use axum::{Router, routing::post};
use idem::Engine;
use idem::http::IdempotencyLayer;
use tower::{Layer, ServiceExt};

use crate::orders::{REPORT, execute};
use crate::protocol::Layers;

/// Sends the order through the layers, and retries conflicts.
pub(crate) async fn call(engine: &Engine, layers: Layers, order: u32, fails: bool) {
    let tenant = IdempotencyLayer::new(engine, |_| Some("acme"));
    let route = post(move || async move { execute(order, fails).await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE) });
    let route = match layers {
        Layers::Routed | Layers::Unrouted => route,
        Layers::UserInTenant => route.layer(IdempotencyLayer::new(engine, |_| Some("ada"))),
        Layers::CloneWithPolicy => {
            route.layer(tenant.clone().policy(engine.policy().retention(Duration::from_secs(7200))))
        }
    };
    let router = Router::new().nest("/v1", Router::new().route("/orders/{id}", route));
    loop {
        let request = Request::post(format!("/v1/orders/{order}?a=1")).header("idempotency-key", order);
        let request = request.header("content-type", "application/json").body(Body::from("[5]")).expect("a request");
        let Ok(response) = if layers == Layers::Unrouted {
            tenant.layer(router.clone()).oneshot(request).await.map(|response| response.map(Body::new))
        } else {
            router.clone().layer(tenant.clone()).oneshot(request).await
        };
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body").escape_ascii().to_string();
        match status {
            StatusCode::OK => return REPORT.with_borrow_mut(|report| report.receipts.push((order, body))),
            StatusCode::SERVICE_UNAVAILABLE if fails => return,
            StatusCode::CONFLICT => tokio::time::sleep(Duration::from_millis(10)).await,
            _ => panic!("order {order}: {status} {body}"),
        }
    }
}
