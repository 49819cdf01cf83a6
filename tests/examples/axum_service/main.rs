//! Runs `examples/axum_service`.

mod timeouts;

use support::program::{check, command, printed};
use support::service;
use test_support::RedisServer;

#[test]
fn the_axum_example_returns_a_status_for_replays_conflicts_and_mismatches() {
    let unknown = "409 The outcome of the original request is unknown";
    let answers = |is_known: bool, one: &str, other: &str| {
        let mut lines = Vec::new();
        let layer = ("The Idempotency-Key was used for another request", "The Idempotency-Key is missing or not valid");
        let function = (
            "An earlier request for this operation had different parameters",
            "The key that identifies the request is missing",
        );
        for (path, status, (mismatch, missing)) in [("/orders", 201, layer), ("/pickups", 200, function)] {
            let answer = |number: u8, grams: u32, is_replay: bool| {
                let replayed = if is_replay { " (idempotent-replayed: true)" } else { "" };
                format!(r#"{status}{replayed} {{"number":{number},"grams":{grams}}}"#)
            };
            lines.extend([
                format!("POST {path}"),
                format!("  a first request: {}", answer(1, 4200, is_known)),
                format!("  its repeat: {}", answer(1, 4200, true)),
                format!("  the same key, another weight: 422 {mismatch}"),
                format!("  the same key, another tenant: {}", answer(2, 9900, is_known)),
                format!("  without a key: 400 {missing}"),
            ]);
        }
        lines.push(format!("two at once, the first: {one}"));
        lines.push(format!("two at once, the second: {other}"));
        lines.push(format!("a repeat after the time-out: {unknown}"));
        lines
    };
    let in_flight = "409 (retry-after: 1) The request is still being processed";
    let fresh = answers(false, "504 the courier did not respond", in_flight);
    let known = answers(true, unknown, unknown);
    let [fresh, known] = [&fresh, &known].map(|lines| lines.iter().map(String::as_str).collect::<Vec<_>>());
    check("axum_service", &fresh, &known);
}

#[test]
fn the_axum_example_keeps_environments_apart_and_needs_a_prefix() {
    let server = RedisServer::start().expect("a Redis");
    let mut example = command("axum_service");
    example.env("REDIS_URL", server.url());
    let staging = printed(example.env("IDEM_PREFIX", "shop-staging"));
    assert_eq!(printed(example.env("IDEM_PREFIX", "shop-production")), staging);

    let output = example.env_remove("IDEM_PREFIX").output().expect("the example starts");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("IDEM_PREFIX"));
}

#[tokio::test]
async fn the_axum_example_finishes_its_requests_on_sigterm() {
    service::check_deploys("axum_service", ["/orders", "/pickups"], r#"{"grams": 4200}"#).await;
}

#[test]
fn the_axum_example_checks_its_store_at_startup() {
    service::check_startup("axum_service");
}
