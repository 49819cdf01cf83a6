//! actix-web, with the middleware on one route and an annotated function behind another.
//!
//! ```text
//! cargo run -p idem-http --example actix_service
//! curl -i localhost:8080/charges -H 'authorization: Bearer token-of-acme' -H 'idempotency-key: order-1' --json 4200
//! ```
//!
//! Set `REDIS_URL` to store the records in Redis, and pass an address to listen on another port.

#![allow(clippy::print_stdout, reason = "the example shows where it listens")]

use std::time::Duration;

use actix_web::error::ErrorUnauthorized;
use actix_web::{App, HttpRequest, HttpResponse, HttpServer, web};
use idem::http::{IdempotencyLayer, Problem, parse_key};
use idem::{Engine, Outcome, RedisStore, idempotent};
use uuid::Uuid;

#[derive(Clone)]
struct Account(String);

/// Stands in for real authentication.
fn account(request: &HttpRequest) -> Option<Account> {
    let token = request.headers().get("authorization")?.to_str().ok()?;
    Some(Account(token.strip_prefix("Bearer token-of-")?.to_owned()))
}

/// Stands in for a request to the payment provider.
async fn call_provider() -> Uuid {
    tokio::time::sleep(Duration::from_millis(100)).await;
    Uuid::new_v4()
}

async fn post_charge(cents: web::Json<u64>) -> HttpResponse {
    HttpResponse::Created().body(format!("receipt {} for {cents} cents", call_provider().await))
}

// With `detach`, the refund finishes even if the handler is dropped.
#[idempotent(name = "payments.refund", engine = engine, scope = account, key = key, skip(engine), detach)]
async fn refund(engine: Engine, account: String, key: Option<String>, cents: u64) -> Result<Outcome<String>, Problem> {
    Ok(format!("refund {} of {cents} cents", call_provider().await).into())
}

async fn post_refund(
    request: HttpRequest,
    engine: web::Data<Engine>,
    cents: web::Json<u64>,
) -> actix_web::Result<HttpResponse> {
    let Account(account) = account(&request).ok_or_else(|| ErrorUnauthorized("invalid credentials"))?;
    let key = parse_key(request.headers().get_all("idempotency-key"))?;
    let receipt = refund(Engine::clone(&engine), account, key, *cents).await?;
    let mut response = HttpResponse::Created();
    if receipt.is_replayed() {
        response.insert_header(("idempotent-replayed", "true"));
    }
    Ok(response.body(receipt.into_inner()))
}

pub(crate) fn routes(config: &mut web::ServiceConfig, engine: &Engine) {
    let idempotency = IdempotencyLayer::new(engine, |request| Some(request.extensions.get::<Account>()?.0.clone()))
        .name("payments.charge")
        .required()
        .for_actix()
        .extension(|request| account(request.request()));
    config
        .app_data(web::Data::new(engine.clone()))
        .service(web::resource("/charges").wrap(idempotency).post(post_charge))
        .route("/refunds", web::post().to(post_refund));
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // All workers share one engine, so create it outside the closure.
    let engine = match std::env::var("REDIS_URL") {
        Ok(url) => Engine::new(RedisStore::from_url(&url)?),
        Err(_) => Engine::in_memory(),
    };
    let listener = std::net::TcpListener::bind(std::env::args().nth(1).as_deref().unwrap_or("127.0.0.1:8080"))?;
    println!("listening on {}", listener.local_addr()?);

    let (shutdown, draining) = (idem::shutdown_signal()?, engine.clone());
    let server = HttpServer::new(move || App::new().configure(|config| routes(config, &engine)))
        // A worker that stops cancels the calls whose clients have disconnected, so shut down the engine first.
        .shutdown_signal(async move {
            shutdown.await;
            draining.shutdown(Duration::from_secs(20)).await;
        });
    Ok(server.listen(listener)?.run().await?)
}
