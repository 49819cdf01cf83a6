//! Orders as HTTP requests.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode};
use axum::middleware::map_request;
use axum::{Router, routing::any};
use futures_util::stream::iter;
use idem::Engine;
use idem::http::IdempotencyLayer;
use tokio::sync::Notify;
use tower::{Layer, ServiceExt};

use crate::orders::{REPORT, execute};
use crate::protocol::{Batch, Flaw, Layers};

fn layer(engine: &Engine, scope: &'static str, name: &'static str) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |_| Some(scope)).name(name)
}

/// Sends the order through the layers, and retries conflicts.
pub(crate) async fn call(engine: &Engine, layers: Layers, order: u32, &Batch { fails, flaw, .. }: &Batch) {
    let tenant = layer(engine, "acme", "http");
    let tenant = match layers {
        Layers::Uncompared => tenant.compare_nothing(),
        Layers::NestedPut => tenant.methods([Method::POST, Method::PATCH]),
        _ => tenant,
    };
    let authorize = map_request(move |request: Request<Body>| async move {
        if flaw == Some(Flaw::NoPermission) { Err(StatusCode::FORBIDDEN) } else { Ok(request) }
    });
    let hanging = Arc::new(Notify::new());
    let has_started = Arc::clone(&hanging);
    let route = any(move || async move {
        if flaw == Some(Flaw::Hang) {
            has_started.notify_one();
            std::future::pending::<()>().await;
        }
        execute(order, fails).await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
    });
    let route = match layers {
        Layers::Routed | Layers::Unrouted | Layers::Uncompared => route,
        Layers::NestedPut => route.layer(layer(engine, "ada", "PUT/v1/orders/*").methods([Method::PUT])),
        Layers::UserInTenant => route.layer(layer(engine, "ada", "http")),
        Layers::CloneWithPolicy => {
            let inner = tenant.clone().policy(engine.policy().retention(Duration::from_hours(2)));
            route.layer::<_, Infallible>(inner).layer(authorize)
        }
    };
    let router = Router::new().nest("/v1", Router::new().route("/orders/{id}", route));
    loop {
        let request = Request::post(format!("/v1/orders/{order}?a=1")).header("idempotency-key", order);
        let request = if layers == Layers::NestedPut { request.method(Method::PUT) } else { request };
        let end = if flaw == Some(Flaw::BrokenUpload) { Err(io::Error::other("reset")) } else { Ok("]") };
        let body = Body::from_stream(iter([Ok("[5"), end]));
        let request = request.header("content-type", "application/json").body(body).expect("a request");
        let responding = async {
            if layers == Layers::Unrouted {
                tenant.layer(router.clone()).oneshot(request).await.map(|response| response.map(Body::new))
            } else {
                router.clone().layer(tenant.clone()).oneshot(request).await
            }
        };
        let Ok(response) = tokio::select! {
            response = responding => response,
            () = hanging.notified() => return,
        };
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body").escape_ascii().to_string();
        match status {
            StatusCode::OK => return REPORT.with_borrow_mut(|report| report.receipts.push((order, body))),
            StatusCode::SERVICE_UNAVAILABLE if fails => return,
            StatusCode::FORBIDDEN | StatusCode::BAD_REQUEST if flaw.is_some() => return,
            StatusCode::CONFLICT if flaw == Some(Flaw::Claimed) => return,
            StatusCode::CONFLICT => tokio::time::sleep(Duration::from_millis(10)).await,
            _ => panic!("order {order}: {status} {body}"),
        }
    }
}
