//! Webhook deliveries, whose key includes the endpoint. 37d4830 introduced them.

use axum::http::HeaderName;
use idem::Engine;
use idem::http::IdempotencyLayer;

use crate::names::UNROUTED;
use crate::stack::{Placement, request, scoped_by, send};

/// Delivers one message to two endpoints of each receiver, in both placements.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let (webhook, tenant) = (IdempotencyLayer::shared(engine).name(UNROUTED).webhook(), scoped_by(engine, "x-tenant"));
    let receivers = [
        ("unnamed", "webhook-id", vec![webhook.clone()]),
        ("svix", "svix-id", vec![webhook.clone()]),
        ("named", "webhook-id", vec![webhook.clone().name("webhooks.billing")]),
        ("scoped", "webhook-id", vec![tenant.clone().webhook()]),
        ("header", "x-delivery", vec![webhook.clone().header(HeaderName::from_static("x-delivery"))]),
        ("compared", "webhook-id", vec![webhook.clone().compare_with(|_, body| Some(body.len()))]),
        ("in-keyless", "webhook-id", vec![tenant.clone(), webhook.clone()]),
        ("in-keyed", "webhook-id", vec![tenant.header(HeaderName::from_static("webhook-id")), webhook]),
    ];
    let mut responses = Vec::new();
    for (case, header, layers) in receivers {
        for placement in [Placement::Routed, Placement::Unrouted] {
            for uri in ["/v1/orders/7", "https://example.com/v1/orders/a%2fb?token=%41"] {
                let request = request(uri).header(header, format!("{case}-{placement:?}"));
                responses.push(format!("{case}: {}", send(&layers, placement, request).await));
            }
        }
    }
    responses
}
