//! What requests cost in Redis, and what happens without it.

use axum::Router;
use idem::Policy;
use idem::http::IdempotencyLayer;
use serde_json::json;
use test_support::Monitor;
use tokio::task::JoinSet;

use crate::support::{Shop, engine, layer, protected, redis, routes, send, serve};

#[tokio::test]
async fn of_many_requests_at_once_one_runs() {
    let server = redis();
    let service = protected(&engine(&server, Policy::new())).await;
    let mut requests: JoinSet<_> = (0..64).map(|_| send(service.post("/slow", "k"))).collect();
    for _ in 1..64 {
        let refused = requests.join_next().await.expect("a request").expect("no panic");
        refused.assert_problem(409, "conflict");
        assert_eq!((refused.header("retry-after"), &refused.json()["retryable"]), (Some("1"), &json!(true)));
    }
    service.shop.gate.add_permits(1);
    let first = requests.join_next().await.expect("a request").expect("no panic");
    assert_eq!((first.text(), first.is_replay(), service.runs()), ("1", false, 1));
}

#[tokio::test]
async fn a_request_costs_two_commands_and_a_replay_one() {
    assert_commands(|layer| routes().route_layer(layer.name("shop")), 2, 1).await;
}

#[tokio::test]
async fn an_inner_layer_with_a_record_costs_a_few_more_commands() {
    // An inner layer with its own record adds a claim and a release. Claiming the released outer record takes two
    // commands.
    let nested = |inner: IdempotencyLayer, outer| routes().route_layer(inner).route_layer(outer);
    assert_commands(|layer| nested(layer.clone(), layer), 2, 1).await;
    assert_commands(|layer| nested(layer.clone().name("shop").policy(Policy::inherit()), layer.name("shop")), 4, 4)
        .await;
}

async fn assert_commands(mount: impl Fn(IdempotencyLayer) -> Router<Shop>, first: usize, duplicate: usize) {
    let server = redis();
    let service = serve(mount(layer(&engine(&server, Policy::new())))).await;
    // Until there are connections, and the server knows the scripts.
    for key in ["a", "b", "c", "c"] {
        assert_eq!(service.charge(key, 5).await.status, 201);
    }
    let monitor = Monitor::start(&server).expect("a monitor");
    let commands = || monitor.take().expect("commands").len();
    service.charge("k", 5).await;
    assert_eq!(commands(), first);
    assert!(service.charge("k", 5).await.is_replay());
    assert_eq!(commands(), duplicate);
    let without_key = service.client.post(format!("{}/charges", service.url)).json(&json!({"cents": 5}));
    assert_eq!((send(without_key).await.status, commands()), (201, 0));
}

#[tokio::test]
async fn a_response_takes_hardly_more_than_its_size() {
    let server = redis();
    let engine = engine(&server, Policy::new());
    let service = serve(routes().route_layer(layer(&engine).policy(Policy::new().max_result(2 << 20)))).await;
    let size = 1 << 20;
    assert_eq!(send(service.post("/echo", "k").body(vec![0; size])).await.status, 200);
    let kept = server.command(&["STRLEN", "idem:{http:acme:k}"]).expect("STRLEN").int().expect("a size");
    assert!((1 << 20..(1 << 20) + 200).contains(&kept), "{kept}");
    // Readable, as an operator sees it.
    service.charge("j", 5).await;
    let text = server.command(&["GET", "idem:{http:acme:j}"]).expect("GET").text().expect("text");
    let response = &text[40..];
    assert!(response.starts_with("201 19\n") && response.ends_with("\n\n{\"cents\":5,\"run\":2}"), "{response}");
}

#[tokio::test]
async fn without_a_store_nothing_runs() {
    let server = redis();
    let service = protected(&engine(&server, Policy::new())).await;
    assert_eq!(service.charge("kept", 5).await.status, 201);

    // Full: what is known is still told.
    server.command(&["CONFIG", "SET", "maxmemory", "1"]).expect("CONFIG");
    assert!(service.charge("kept", 5).await.is_replay());
    let full = service.charge("k", 5).await;
    full.assert_problem(503, "store_error");
    assert_eq!(full.header("retry-after"), Some("1"));

    server.kill().expect("killed");
    service.charge("k", 5).await.assert_problem(503, "store_error");
    assert_eq!(service.runs(), 1);
}
