//! The layer beside others, in nested routers, and around annotated functions.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::{HeaderName, Method, StatusCode, header};
use axum::routing::post;
use axum::{Extension, Router, extract::State};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use idem::http::{Body, IdempotencyLayer, KeyHeader, Problem, Replayed, Verdict};
use idem::{Attempt, Engine, OnConflict, Outcome, Policy, idempotent};
use serde_json::json;
use tokio::net::TcpListener;
use tower::Layer as _;
use tower_http::compression::CompressionLayer;
use tower_http::cors::{Any, CorsLayer};
use tower_http::timeout::TimeoutLayer;

use crate::support::{LONG, Shop, layer, routes, send, serve};

#[tokio::test]
async fn a_second_layer_does_not_conflict_with_the_first() {
    let engine = Engine::in_memory();
    let service = serve(routes().route_layer(layer(&engine)).route_layer(layer(&engine))).await;
    assert_eq!((service.charge("k", 5).await.status, service.charge("k", 5).await.is_replay()), (201, true));
}

fn limit() -> TimeoutLayer {
    TimeoutLayer::with_status_code(StatusCode::REQUEST_TIMEOUT, Duration::from_millis(100))
}

#[tokio::test]
async fn an_outer_timeout_ends_the_response_but_not_the_handler() {
    let engine = Engine::in_memory();
    let service = serve(routes().route_layer(layer(&engine)).layer(limit())).await;
    assert_eq!(send(service.post("/slow", "k")).await.status, 408);
    service.shop.gate.add_permits(1);
    assert_eq!(engine.shutdown(LONG).await, 0, "a drain waits for the handler");
    assert_eq!(service.shop.gate.available_permits(), 0);
    send(service.post("/slow", "k")).await.assert_problem(503, "shut_down");
}

#[tokio::test]
async fn after_an_inner_timeout_the_same_request_runs_again() {
    let service = serve(routes().route_layer(limit()).route_layer(layer(&Engine::in_memory()))).await;
    assert_eq!(send(service.post("/slow", "k")).await.status, 408);
    assert_eq!(send(service.post("/slow", "k").body("other")).await.status, 422);
    service.shop.gate.add_permits(1);
    assert_eq!(send(service.post("/slow", "k")).await.text(), "2");
}

#[tokio::test]
async fn a_nested_route_has_one_name_wherever_the_layer_is() {
    let engine = Engine::in_memory();
    let inside = Router::new().nest("/v1/{region}", routes().route_layer(layer(&engine)));
    let outside = Router::new().nest("/v1/{zone}", routes()).route_layer(layer(&engine));
    let inside = serve(inside).await;
    let outside = serve(outside).await;
    let ask = |service: &crate::support::Service| send(service.post("/v1/eu/orders/7/capture", "k"));
    assert!(!ask(&inside).await.is_replay());
    assert!(ask(&outside).await.is_replay());
}

#[tokio::test]
async fn each_client_gets_the_encoding_that_it_accepts() {
    let layer = layer(&Engine::in_memory());
    let service = serve(routes().route_layer(layer).layer(CompressionLayer::new())).await;
    let text = "a word ".repeat(100);
    let ask = |accepts| send(service.post("/echo", "k").header("accept-encoding", accepts).body(text.clone()));
    assert_eq!(ask("gzip").await.header("content-encoding"), Some("gzip"));
    let again = ask("identity").await;
    assert_eq!((again.is_replay(), again.header("content-encoding"), again.text()), (true, None, &text[..]));
}

#[tokio::test]
async fn a_browser_may_send_a_key_and_see_a_replay() {
    let cors = CorsLayer::new()
        .allow_origin(Any)
        .allow_methods([Method::POST])
        .allow_headers([header::AUTHORIZATION, header::CONTENT_TYPE, HeaderName::from_static("idempotency-key")])
        .expose_headers([HeaderName::from_static("idempotent-replayed"), header::RETRY_AFTER]);
    let service = serve(routes().route_layer(layer(&Engine::in_memory()).required()).layer(cors)).await;
    let preflight = service.client.request(Method::OPTIONS, format!("{}/charges", service.url));
    let preflight = preflight.header("origin", "https://shop.example").header("access-control-request-method", "POST");
    let allowed = send(preflight.header("access-control-request-headers", "idempotency-key")).await;
    assert!(
        allowed.status == 200
            && allowed
                .header("access-control-allow-headers")
                .is_some_and(|headers| headers.contains("idempotency-key"))
    );
    service.charge("k", 5).await;
    let again =
        send(service.post("/charges", "k").header("origin", "https://shop.example").json(&json!({"cents": 5}))).await;
    assert!(again.is_replay());
    assert!(
        again.header("access-control-expose-headers").is_some_and(|headers| headers.contains("idempotent-replayed"))
    );
}

#[tokio::test]
async fn a_duplicate_can_wait_for_the_response() {
    let waiting = layer(&Engine::in_memory()).policy(Policy::new().on_conflict(OnConflict::Wait(LONG)));
    let service = serve(routes().route_layer(waiting)).await;
    let opens = async {
        service.shop.begun(1).await;
        service.shop.gate.add_permits(1);
    };
    let ask = || send(service.post("/slow", "k"));
    let (one, other, ()) = tokio::join!(ask(), ask(), opens);
    assert_eq!((one.text(), other.text(), one.is_replay() != other.is_replay()), ("1", "1", true));
}

#[idempotent(name = "bank.charge", key = key, skip(shop))]
async fn charge(shop: Shop, key: Option<String>, cents: u64) -> Result<Outcome<usize>, idem::Error> {
    Ok((shop.run() + usize::try_from(cents).unwrap_or_default()).into())
}

/// The bank is asked once, although the request runs twice. The function finds the layer's engine.
#[tokio::test]
async fn a_nested_idempotent_call_runs_once_when_its_request_runs_twice() {
    let steps = async |State(shop): State<Shop>, Extension(attempt): Extension<Attempt>| {
        let charged = charge(shop, Some(attempt.downstream_key("bank")), 40).await?;
        let verdict = if attempt.number() == 1 { Verdict::Release } else { Verdict::Keep };
        Ok::<_, Problem>((Extension(verdict), charged.to_string()))
    };
    let service = serve(Router::new().route("/", post(steps).layer(layer(&Engine::in_memory())))).await;
    for replay in [false, false, true] {
        let answer = send(service.post("/", "k")).await;
        assert_eq!((answer.text(), answer.is_replay(), service.runs()), ("41", replay, 1));
    }
}

#[tokio::test]
async fn key_header_problem_and_replayed_work_without_the_layer() {
    static ENGINE: std::sync::LazyLock<Engine> = std::sync::LazyLock::new(Engine::in_memory);
    let handler = async |State(shop): State<Shop>, KeyHeader(key): KeyHeader, cents: String| {
        let charged = idem::with_engine(ENGINE.clone(), charge(shop, key.shared(), cents.parse().unwrap_or(0))).await?;
        Ok::<_, Problem>((Replayed(charged.is_replayed()), charged.to_string()))
    };
    let service = serve(Router::new().route("/", post(handler))).await;
    let ask = |key: &str, cents: &'static str| send(service.post("/", key).body(cents));
    assert_eq!((ask("k", "40").await.is_replay(), ask("\"k\"", "40").await.is_replay()), (false, true));
    ask("k", "50").await.assert_problem(422, "mismatch");
    ask("", "40").await.assert_problem(400, "invalid_key");
    send(service.client.post(&service.url).body("40")).await.assert_problem(400, "invalid_key");
}

#[tokio::test]
async fn the_layer_works_with_hyper_alone() {
    let echo = tower::service_fn(async |request: Request<Body>| {
        Ok::<_, Infallible>(Response::new(Full::new(request.into_body().collect().await.expect("a body").to_bytes())))
    });
    let service = TowerToHyperService::new(IdempotencyLayer::shared(&Engine::in_memory()).name("http").layer(echo));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.expect("a client");
        let server = auto::Builder::new(TokioExecutor::new());
        server.serve_connection(TokioIo::new(stream), service).await
    });
    let client = reqwest::Client::new();
    let ask = || send(client.post(&url).header("idempotency-key", "a key of 16 characters").body("a"));
    assert_eq!((ask().await.text(), ask().await.is_replay()), ("a", true));
}
