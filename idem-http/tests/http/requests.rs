//! Which requests are the same, which are refused, and which pass.

use std::process::{Command, Output};

use axum::Router;
use axum::routing::post;
use idem::Engine;
use idem::http::IdempotencyLayer;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use reqwest::multipart::Form;
use serde_json::json;

use crate::support::{Shop, layer, on_both, protected, routes, send, serve};

#[tokio::test]
async fn a_key_is_bound_to_its_request() {
    on_both(async |engine| {
        let service = protected(&engine).await;
        assert_eq!(service.charge("k", 5).await.status, 201);
        service.charge("k", 6).await.assert_problem(422, "mismatch");
        send(service.post("/charges?now", "k").json(&json!({"cents": 5}))).await.assert_problem(422, "mismatch");
        send(service.post("/charges", "k").body(r#"{"cents":5}"#)).await.assert_problem(422, "mismatch");
        assert_eq!(service.runs(), 1);
        // It is a mistake on another route with the same name, and on another order of one route.
        send(service.post("/orders/1/capture", "k")).await.assert_problem(422, "mismatch");
        assert_eq!(send(service.post("/orders/1/capture", "capture")).await.text(), "2");
        send(service.post("/orders/2/capture", "capture")).await.assert_problem(422, "mismatch");
    })
    .await;
}

#[tokio::test]
async fn json_is_compared_by_value() {
    let service = protected(&Engine::in_memory()).await;
    let ask = |json: &'static str| {
        let request = service.post("/charges", "k").header("content-type", "application/json; charset=utf-8");
        send(request.body(json))
    };
    assert!(!ask(r#"{"cents":5,"to":"x"}"#).await.is_replay());
    assert!(ask(r#"{ "to": "x", "cents": 5 }"#).await.is_replay());
    assert_eq!(ask(r#"{"cents":5,"to":"y"}"#).await.status, 422);
}

#[tokio::test]
async fn a_form_may_have_a_new_boundary_each_time() {
    let service = protected(&Engine::in_memory()).await;
    let ask = |text: &'static str| send(service.post("/echo", "k").multipart(Form::new().text("text", text)));
    assert!(!ask("one").await.is_replay());
    assert!(ask("one").await.is_replay());
    assert_eq!(ask("two").await.status, 422);
}

#[tokio::test]
async fn no_client_gets_the_response_of_another() {
    on_both(async |engine| {
        let service = protected(&engine).await;
        service.charge("k", 5).await;
        let ask = || service.client.post(format!("{}/charges", service.url)).header("idempotency-key", "k");
        let other = send(ask().bearer_auth("token-of-globex").json(&json!({"cents": 5}))).await;
        assert_eq!((other.is_replay(), &other.json()["run"]), (false, &json!(2)));
        let nobody = send(ask().json(&json!({"cents": 5}))).await;
        nobody.assert_problem(400, "invalid_key");
        assert_eq!(service.runs(), 2);
    })
    .await;
}

#[tokio::test]
async fn without_tenants_keys_must_be_long() {
    let service = serve(routes().route_layer(IdempotencyLayer::shared(&Engine::in_memory()).name("http"))).await;
    service.charge("k-1", 5).await.assert_problem(400, "invalid_key");
    let uuid = "8e03978e-40d5-43e8-bc93-6894a57f9324";
    assert_eq!((service.charge(uuid, 5).await.status, service.charge(uuid, 5).await.is_replay()), (201, true));
}

#[tokio::test]
async fn a_route_may_require_a_key() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let layer = layer(&Engine::in_memory());
    let run = async |axum::extract::State(shop): axum::extract::State<Shop>| shop.run().to_string();
    let router = Router::new()
        .route("/charges", post(run).layer(layer.clone().required()))
        .route("/notes", post(run).layer(layer.clone()))
        // An outer layer that requires none changes nothing.
        .layer(layer);
    let service = serve(router).await;
    let ask = |path: &str| service.client.post(format!("{}{path}", service.url)).bearer_auth("token-of-acme");
    send(ask("/charges")).await.assert_problem(400, "invalid_key");
    assert_eq!((send(ask("/notes")).await.text(), send(ask("/notes")).await.text()), ("1", "2"));
    for replay in [false, true] {
        assert_eq!(send(ask("/charges").header("idempotency-key", "k")).await.is_replay(), replay);
    }
    assert_eq!(service.runs(), 3);
    let counted = snapshotter.snapshot().into_vec().into_iter().any(|(key, _, _, value)| {
        let outcome = key.key().labels().any(|label| label.value() == "without_key");
        let operation = key.key().labels().any(|label| label.value() == "http");
        outcome && operation && value != DebugValue::Counter(0)
    });
    assert!(counted, "who still sends no key is counted");
}

#[tokio::test]
async fn a_request_that_is_too_large_to_compare_gets_413() {
    let layer = layer(&Engine::in_memory()).max_request(1000);
    let service = serve(routes().route_layer(layer)).await;
    let ask = |bytes| send(service.post("/echo", "k").body(vec![b'x'; bytes]));
    ask(1001).await.assert_problem(413, "too_large");
    assert_eq!((ask(1000).await.status, service.runs()), (200, 1));
}

/// curl sends `Expect: 100-continue` with bodies above a megabyte.
#[tokio::test]
async fn a_large_request_that_curl_retries_over_http_2_is_replayed() {
    let service = protected(&Engine::in_memory()).await;
    let file = std::env::temp_dir().join(format!("idem-http-{}", std::process::id()));
    std::fs::write(&file, vec![b'x'; 1_500_000]).expect("a file");
    for (version, replay) in [("--http1.1", false), ("--http2-prior-knowledge", true)] {
        let data = format!("@{}", file.display());
        let output = curl(&["-i", version, "--data-binary", &data, &format!("{}/status/200", service.url)]).await;
        let response = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!((response.contains(" 200"), response.contains("idempotent-replayed: true")), (true, replay));
    }
    std::fs::remove_file(file).expect("removed");
    assert_eq!(service.runs(), 1);
}

/// Runs curl with the key `k`.
pub(crate) async fn curl(args: &[&str]) -> Output {
    let mut curl = Command::new("curl");
    curl.args(["-s", "-H", "authorization: Bearer token-of-acme", "-H", "idempotency-key: k"]).args(args);
    tokio::task::spawn_blocking(move || curl.output().expect("curl")).await.expect("no panic")
}
