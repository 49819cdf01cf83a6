//! cdk, an ecash mint. Its clients send no key: for a minute, the same request gets the same successful response.
#![allow(clippy::result_large_err, reason = "this is the service's error type")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use idem::http::Problem;
use idem::{Engine, MemoryStore, OnConflict, OnOutage, Policy, RedisStore, idempotent};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::direct::{JSON, call};
use crate::support::{Answer, redis};

// The configuration.

/// The cache is optional, so an outage does not stop the mint.
const CACHED: Policy =
    Policy::inherit().on_conflict(OnConflict::Wait(Duration::from_secs(10))).on_outage(OnOutage::RunUnprotected);

fn digest(request: &impl Serialize) -> Option<String> {
    Some(blake3::hash(&serde_json::to_vec(request).ok()?).to_string())
}

fn respond(error: idem::Error) -> Response {
    Problem::from(error).into_response()
}

impl Mint {
    #[idempotent(
        name = "mint.swap", key = digest(&request), engine = self.engine,
        retention = "60s", policy = CACHED, map_err = respond, detach
    )]
    async fn swap(self: Arc<Self>, request: Swap) -> Result<u32, Response> {
        self.sign(&request).await
    }
}

// The service.

#[derive(Serialize, Deserialize)]
struct Swap {
    proof: String,
    amount: u64,
}

struct Mint {
    engine: Engine,
    runs: AtomicU32,
}

impl Mint {
    async fn sign(&self, request: &Swap) -> Result<u32, Response> {
        let run = self.runs.fetch_add(1, SeqCst) + 1;
        sleep(Duration::from_millis(10)).await;
        if request.amount == 0 {
            Err((StatusCode::BAD_REQUEST, format!("empty {run}")).into_response())
        } else {
            Ok(run)
        }
    }
}

fn mint(engine: Engine) -> Router {
    let swap = async |State(mint): State<Arc<Mint>>, Json(request)| mint.swap(request).await.map(Json);
    Router::new().route("/v1/swap", post(swap)).with_state(Arc::new(Mint { engine, runs: AtomicU32::new(0) }))
}

const SWAP: &str = r#"{"proof":"a","amount":8}"#;

async fn swap(mint: &Router, body: &'static str) -> Answer {
    call(mint, http::Request::post("/v1/swap").header("content-type", JSON), body).await
}

#[tokio::test(start_paused = true)]
async fn the_same_body_gets_the_same_response_for_a_minute() {
    let mint = mint(Engine::new(MemoryStore::bounded(10_000)));
    let (first, concurrent) = tokio::join!(swap(&mint, SWAP), swap(&mint, SWAP));
    assert_eq!([(first.status, first.text()), (concurrent.status, concurrent.text())], [(200, "1"); 2]);
    assert_eq!(swap(&mint, r#"{"proof":"b","amount":8}"#).await.text(), "2");
    sleep(Duration::from_secs(59)).await;
    assert_eq!(swap(&mint, r#"{ "amount": 8, "proof": "a" }"#).await.text(), "1");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(swap(&mint, SWAP).await.text(), "3");
}

#[tokio::test]
async fn errors_keep_their_response_and_are_not_cached() {
    let engine = Engine::in_memory();
    let mint = mint(engine.clone());
    for expected in ["empty 1", "empty 2"] {
        let answer = swap(&mint, r#"{"proof":"a","amount":0}"#).await;
        assert_eq!((answer.status, answer.text()), (400, expected));
    }
    engine.shutdown(Duration::ZERO).await;
    assert_eq!(swap(&mint, SWAP).await.problem().0, 503);
}

#[tokio::test]
async fn the_mint_serves_requests_while_redis_is_down() {
    let server = redis();
    let mint = mint(Engine::new(RedisStore::from_url(&server.url()).expect("a URL")));
    server.kill().expect("a kill");
    let answer = swap(&mint, SWAP).await;
    assert_eq!((answer.status, answer.text()), (200, "1"));
}
