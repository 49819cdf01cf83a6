//! Calls under `Policy::discard_result`, which 37d4830 introduced.

use idem::call::Errors;
use idem::http::IdempotencyLayer;
use idem::{Engine, Policy};

use crate::names::ORDERS;
use crate::stack::{Placement, request, scoped_by, send};
use crate::states::Failure;

/// Discards a value, an error and HTTP responses, and describes what each caller gets.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let policy = Policy::inherit().discard_result();
    let mut results = Vec::new();
    for (key, result) in [("value", Ok("secret".to_owned())), ("error", Err(Failure::Declined("secret".to_owned())))] {
        let errors = Errors::new().keep(|error| matches!(error, Failure::Declined(_)));
        let call = engine.operation("token").policy(policy).key(key).errors(errors);
        results.push(match call.run(async |_| result).await {
            Err(Failure::Idem(error)) => format!("{key}: {} {}", error.status(), error.kind().as_str()),
            other => format!("{key}: {other:?}"),
        });
    }
    let tenant = scoped_by(engine, "x-tenant").name(ORDERS);
    for (case, header, layers) in [
        ("route", "idempotency-key", vec![tenant.clone().policy(policy)]),
        ("clone", "idempotency-key", vec![tenant.clone(), tenant.clone().policy(policy)]),
        ("nested", "idempotency-key", vec![tenant, scoped_by(engine, "x-user").name(ORDERS).policy(policy)]),
        ("webhook", "webhook-id", vec![IdempotencyLayer::shared(engine).name(ORDERS).webhook().policy(policy)]),
    ] {
        let request = request("/v1/orders/7").header(header, case);
        results.push(format!("{case}: {}", send(&layers, Placement::Routed, request).await));
    }
    results
}
