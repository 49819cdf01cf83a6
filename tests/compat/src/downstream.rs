//! Whole downstream keys, as of 0060c40. Providers store them, so a changed key repeats a charge.

use axum::body::{Body, to_bytes};
use axum::{Router, routing::post};
use idem::call::Key;
use idem::http::IdempotencyLayer;
use idem::{Attempt, Engine, Error, Identity, Policy, idempotent, with_engine};
use tower::{Layer, ServiceExt};

use crate::names::UNROUTED;
use crate::stack::{request, scoped_by};

fn derive() -> String {
    ["bank", "", "caf\u{e9} 1/2"].map(|label| Attempt::current().downstream_key(label)).join(" ")
}

#[idempotent(name = "pay", key = order, at_most_once)]
async fn plain(order: &str) -> Result<String, Error> {
    Ok(derive())
}

#[idempotent(name = "pay.scoped", key = (order, 2), scope = tenant, detach)]
async fn scoped(tenant: &str, order: &str) -> Result<String, Error> {
    Ok(derive())
}

#[idempotent(key = order)]
async fn outer(order: &str) -> Result<String, Error> {
    Ok(format!("{} {}", plain(order).await?, derive()))
}

async fn of_functions() -> Vec<String> {
    let keys = [
        ("plain", plain("order-1").await),
        ("escaped", plain("a:b {c} 100% \u{e9}\n").await),
        ("long", plain(&"x".repeat(300)).await),
        ("scoped", scoped("acme", "order-1").await),
        ("nested", outer("order-2").await),
    ];
    keys.map(|(case, keys)| format!("{case}: {}", keys.expect("a result"))).into()
}

async fn of_routes(engine: &Engine) -> Vec<String> {
    let (tenant, mut keys) = (scoped_by(engine, "x-tenant"), Vec::new());
    let shared = IdempotencyLayer::shared(engine).name(UNROUTED);
    for (case, outer, inner) in [
        ("tenant", tenant.clone(), None),
        ("shared", shared.clone(), None),
        ("named", tenant.clone(), None),
        ("webhook", shared.webhook(), None),
        ("user-in-tenant", tenant.clone(), Some(scoped_by(engine, "x-user"))),
        ("clone-with-policy", tenant.clone(), Some(tenant.policy(Policy::inherit().max_result(4096)))),
    ] {
        // The key is derived from the name, so each layer has the one that its records were stored under.
        let [routed, unrouted] = if case == "named" { ["orders"; 2] } else { ["POST/orders/*", UNROUTED] };
        let route = inner.into_iter().fold(post(async || derive()), |route, layer| route.layer(layer.name(routed)));
        let router = Router::new().route("/orders/{id}", route);
        let unrouted = Router::new().fallback_service(outer.clone().name(unrouted).layer(router.clone()));
        let routed = router.layer(outer.name(routed));
        for (case, router) in [(format!("{case}-routed"), routed), (format!("{case}-unrouted"), unrouted)] {
            let key = format!("0123456789-{case}");
            let request = request("/orders/7").header("idempotency-key", &key).header("webhook-id", &key);
            let Ok(response) = router.oneshot(request.body(Body::from("{}")).expect("a request")).await;
            assert!(response.status().is_success(), "{case}: {}", response.status());
            let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
            keys.push(format!("{case}: {}", body.escape_ascii()));
        }
    }
    keys
}

/// Returns the keys that functions, routes and an operator derive, one case per line.
pub async fn derive_all() -> String {
    let engine = Engine::in_memory();
    let mut lines = with_engine(engine.clone(), Box::pin(of_functions())).await;
    lines.extend(of_routes(&engine).await);
    let identity = Identity::new("pay", None, &Key::of("order-1").expect("a key"));
    lines.push(format!("identity: {}", identity.downstream_key("bank")));
    lines.join("\n") + "\n"
}
