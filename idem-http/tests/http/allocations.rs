//! What a named layer adds to the allocations of an ordinary request.

use allocation_counter::measure;
use axum::Router;
use idem::Engine;
use idem::http::IdempotencyLayer;

use crate::direct::{JSON, call};

const REQUESTS: u64 = 100;

/// Returns the allocations and their bytes for a first request, and for its duplicate.
fn per_request(app: &Router) -> [(u64, u64); 2] {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let send = |batch: u8| {
        let used = measure(|| {
            for order in 0..REQUESTS {
                let request = http::Request::post("/charges").header("content-type", JSON);
                let request = request.header("idempotency-key", format!("{batch}-{order:034}"));
                assert_eq!(runtime.block_on(call(app, request, r#"{"order":"a-17","cents":4200}"#)).status, 200);
            }
        });
        (used.count_total / REQUESTS, used.bytes_total / REQUESTS)
    };
    // The engine starts its tasks and registers its metrics on first use.
    send(0);
    [send(1), send(1)]
}

/// The counts include the engine and its in-memory store. Run with `--nocapture` to see them.
#[test]
fn a_named_layer_stays_within_its_allocation_budget() {
    let bare = Router::new().route("/charges", axum::routing::post(async |body: String| body));
    let layer = IdempotencyLayer::new(&Engine::in_memory(), |_| Some("acme")).name("charge");
    let without = per_request(&bare);
    let with = per_request(&bare.route_layer(layer));
    let added = [0, 1].map(|at| (with[at].0 - without[at].0, with[at].1 - without[at].1));
    println!("(allocations, bytes) for a first request and a replay: {added:?}");
    assert!(added[0].0 <= 44 && added[1].0 <= 23, "{added:?}");
}
