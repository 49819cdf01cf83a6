//! HTTP layers with the options that 37d4830 introduced, and inner layers that share the outer record since that release.

use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use idem::http::{Admission, IdempotencyLayer, Verdict};
use idem::{Engine, OnCrash, Policy};

use crate::names::UNROUTED;
use crate::stack::{Placement, request, scoped_by, send};

/// Returns stacks of layers, outermost first.
fn stacks(engine: &Engine) -> Vec<(&'static str, Vec<IdempotencyLayer>)> {
    let (tenant, user) = (scoped_by(engine, "x-tenant"), scoped_by(engine, "x-user"));
    let (shared, named) = (IdempotencyLayer::shared(engine).name(UNROUTED), tenant.clone().name("orders"));
    let uncompared = tenant.clone().compare_nothing();
    let week = Policy::inherit().retention(Duration::from_hours(7 * 24));
    let with_policy = |outer: &IdempotencyLayer| vec![outer.clone(), outer.clone().policy(week)];
    let routed = tenant.clone().route(|_| None);
    let admit = |layer: &IdempotencyLayer| {
        layer.clone().admit(|parts, _| Admission::key([parts.headers["idempotency-key"].as_bytes(), b" \xe9"].concat()))
    };
    let (replayed, yes) = (HeaderName::from_static("x-replayed"), HeaderValue::from_static("yes"));
    vec![
        ("clone-with-policy", with_policy(&tenant)),
        ("shared-clone-with-policy", with_policy(&shared)),
        ("named-clone-with-policy", with_policy(&named)),
        ("uncompared-clone-with-policy", with_policy(&uncompared)),
        ("clone-that-refuses", vec![tenant.clone(), tenant.clone().policy(week.on_crash(OnCrash::Refuse))]),
        ("clone-with-verdict", vec![tenant.clone(), tenant.clone().verdict(|_| Verdict::Keep)]),
        ("clone-that-omits", vec![tenant.clone(), tenant.clone().omit_headers(|name| name == "link")]),
        ("clone-of-inner", vec![tenant.clone(), user.clone(), user.clone().policy(week)]),
        ("named-in-named", vec![named.clone(), user.clone().name("payments")]),
        ("named-in-shared", vec![shared.clone(), named.clone()]),
        ("user-in-uncompared", vec![uncompared, user.clone()]),
        ("named-uncompared", vec![named.compare_nothing()]),
        ("shared-uncompared", vec![shared.compare_nothing()]),
        ("route-with-braces", vec![routed.clone()]),
        ("route-with-colons", vec![routed.clone()]),
        // `overlap` stored the records of these two where a layer that saw no route did.
        ("overlap", vec![tenant.clone()]),
        ("route-with-overlap", vec![routed]),
        ("admit", vec![admit(&tenant)]),
        ("admit-in-tenant", vec![tenant.clone(), admit(&user)]),
        ("replay-header", vec![tenant.clone().replay_header(replayed, yes)]),
    ]
}

/// Sends a request through each stack, in both placements.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let mut responses = Vec::new();
    for (case, layers) in stacks(engine) {
        for placement in [Placement::Routed, Placement::Unrouted] {
            let request = request("/v1/orders/7?a=1").header("idempotency-key", format!("{case}-{placement:?}"));
            responses.push(format!("{case}: {}", send(&layers, placement, request).await));
        }
    }
    responses
}
