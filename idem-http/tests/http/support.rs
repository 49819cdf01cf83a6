//! A shop behind the layer, its clients, and the stores that it runs on.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use bytes::Bytes;
use idem::http::{IdempotencyLayer, Verdict};
use idem::{Engine, Policy, RedisStore};
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use test_support::RedisServer;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

pub(crate) const LONG: Duration = Duration::from_secs(30);

/// What happened in the shop, and the gate that slow handlers wait at.
#[derive(Debug, Clone)]
pub(crate) struct Shop {
    runs: Arc<AtomicUsize>,
    pub(crate) gate: Arc<Semaphore>,
}

impl Shop {
    pub(crate) fn new() -> Self {
        Self { runs: Arc::default(), gate: Arc::new(Semaphore::new(0)) }
    }

    /// One handler more.
    pub(crate) fn run(&self) -> usize {
        self.runs.fetch_add(1, SeqCst) + 1
    }

    pub(crate) fn runs(&self) -> usize {
        self.runs.load(SeqCst)
    }

    /// Waits until as many handlers have begun.
    pub(crate) async fn begun(&self, runs: usize) {
        eventually(async || self.runs() >= runs).await;
    }
}

pub(crate) async fn eventually(condition: impl AsyncFn() -> bool) {
    let waits = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(LONG, waits).await.expect("it happens");
}

/// Whose request it is, as an authentication finds it.
#[derive(Clone)]
pub(crate) struct Tenant(String);

impl Tenant {
    pub(crate) fn of(authorization: &[u8]) -> Option<Self> {
        Some(Self(str::from_utf8(authorization).ok()?.strip_prefix("Bearer token-of-")?.to_owned()))
    }
}

async fn authenticate(mut request: Request, next: Next) -> Response {
    if let Some(tenant) = request.headers().get(header::AUTHORIZATION).and_then(|value| Tenant::of(value.as_bytes())) {
        request.extensions_mut().insert(tenant);
    }
    next.run(request).await
}

pub(crate) fn layer(engine: &Engine) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, |request| Some(request.extensions.get::<Tenant>()?.0.clone())).name("http")
}

async fn charge(State(shop): State<Shop>, Json(request): Json<Value>) -> impl IntoResponse {
    let run = shop.run();
    let headers = [(header::LOCATION, format!("/charges/{run}")), (header::SET_COOKIE, "session=secret".into())];
    (StatusCode::CREATED, headers, Json(json!({"run": run, "cents": request["cents"]})))
}

async fn slow(State(shop): State<Shop>) -> String {
    let run = shop.run();
    shop.gate.acquire().await.expect("a gate").forget();
    run.to_string()
}

async fn status(State(shop): State<Shop>, Path(status): Path<u16>) -> impl IntoResponse {
    (StatusCode::from_u16(status).expect("a status"), shop.run().to_string())
}

async fn declined(State(shop): State<Shop>) -> impl IntoResponse {
    (StatusCode::PAYMENT_REQUIRED, Extension(Verdict::Keep), shop.run().to_string())
}

async fn unsure(State(shop): State<Shop>) -> impl IntoResponse {
    (StatusCode::GATEWAY_TIMEOUT, Extension(Verdict::Unknown), shop.run().to_string())
}

async fn echo(State(shop): State<Shop>, headers: HeaderMap, body: Bytes) -> Response {
    shop.run();
    let mut response = body.into_response();
    if let Some(content_type) = headers.get(header::CONTENT_TYPE) {
        response.headers_mut().insert(header::CONTENT_TYPE, content_type.clone());
    }
    response
}

pub(crate) fn routes() -> Router<Shop> {
    Router::new()
        .route("/charges", post(charge).patch(charge).put(charge).get(async || "all").delete(async || "none"))
        .route("/orders/{id}/capture", post(async |State(shop): State<Shop>| shop.run().to_string()))
        .route("/slow", post(slow))
        .route("/status/{status}", post(status))
        .route("/declined", post(declined))
        .route("/unsure", post(unsure))
        .route("/echo", post(echo))
        .layer(DefaultBodyLimit::max(8 << 20))
}

/// A running shop, and a client of it.
pub(crate) struct Service {
    pub(crate) url: String,
    pub(crate) shop: Shop,
    pub(crate) client: Client,
}

/// Serves `router` behind the authentication.
pub(crate) async fn serve(router: Router<Shop>) -> Service {
    let shop = Shop::new();
    let app = router.layer(from_fn(authenticate)).with_state(shop.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async { axum::serve(listener, app).await });
    Service { url, shop, client: Client::new() }
}

/// The whole shop behind the layer.
pub(crate) async fn protected(engine: &Engine) -> Service {
    serve(routes().route_layer(layer(engine))).await
}

impl Service {
    pub(crate) fn post(&self, path: &str, key: &str) -> RequestBuilder {
        let request = self.client.post(format!("{}{path}", self.url)).header("idempotency-key", key);
        request.bearer_auth("token-of-acme")
    }

    pub(crate) async fn charge(&self, key: &str, cents: u32) -> Answer {
        send(self.post("/charges", key).json(&json!({"cents": cents}))).await
    }

    pub(crate) fn runs(&self) -> usize {
        self.shop.runs()
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

pub(crate) async fn send(request: RequestBuilder) -> Answer {
    let response = request.send().await.expect("a response");
    let status = response.status().as_u16();
    let headers = response.headers().clone();
    Answer { status, headers, body: response.bytes().await.expect("a body") }
}

impl Answer {
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("text")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().expect("text"))
    }

    pub(crate) fn is_replay(&self) -> bool {
        self.header("idempotent-replayed") == Some("true")
    }

    /// The status and the word of a problem.
    pub(crate) fn problem(&self) -> (u16, String) {
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        let problem = self.json();
        assert_eq!(problem["status"], self.status);
        let word = problem["type"].as_str().and_then(|url| Some(url.split_once('#')?.1.to_owned()));
        (self.status, word.expect("a word"))
    }

    #[track_caller]
    pub(crate) fn assert_problem(&self, status: u16, word: &str) {
        assert_eq!(self.problem(), (status, word.to_owned()));
    }
}

pub(crate) fn redis() -> RedisServer {
    RedisServer::start().expect("a private redis-server")
}

pub(crate) fn engine(server: &RedisServer, policy: Policy) -> Engine {
    let store = RedisStore::from_url(&server.url()).expect("a URL");
    Engine::builder(store).policy(policy).build().expect("a valid policy")
}

/// Runs `test` on the store in memory and on a Redis.
pub(crate) async fn on_both(test: impl AsyncFn(Engine)) {
    test(Engine::in_memory()).await;
    let server = redis();
    test(engine(&server, Policy::new())).await;
}
