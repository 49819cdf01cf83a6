//! actix-web, with the middleware on one route and an annotated function behind another.
//!
//! ```text
//! cargo run -p idem-http --example actix_service
//! curl -i localhost:8080/invoices -H 'authorization: Bearer token-of-acme' -H 'idempotency-key: order-1' --json 4200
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

/// Stands in for a request to the mail service, which returns the message's ID.
async fn send_mail() -> Uuid {
    tokio::time::sleep(Duration::from_millis(100)).await;
    Uuid::new_v4()
}

async fn post_invoice(cents: web::Json<u64>) -> HttpResponse {
    HttpResponse::Created().body(format!("invoice {} for {cents} cents", send_mail().await))
}

// With `detach`, the reminder is sent even if the handler is dropped.
#[idempotent(name = "invoices.remind", engine = engine, scope = account, key = key, skip(engine), detach)]
async fn remind(engine: Engine, account: String, key: Option<String>, cents: u64) -> Result<Outcome<String>, Problem> {
    Ok(format!("reminder {} for {cents} cents", send_mail().await).into())
}

async fn post_reminder(
    request: HttpRequest,
    engine: web::Data<Engine>,
    cents: web::Json<u64>,
) -> actix_web::Result<HttpResponse> {
    let Account(account) = account(&request).ok_or_else(|| ErrorUnauthorized("invalid credentials"))?;
    let key = parse_key(request.headers().get_all("idempotency-key"))?;
    let reminder = remind(Engine::clone(&engine), account, key, *cents).await?;
    let mut response = HttpResponse::Created();
    if reminder.is_replayed() {
        response.insert_header(("idempotent-replayed", "true"));
    }
    Ok(response.body(reminder.into_inner()))
}

pub(crate) fn routes(config: &mut web::ServiceConfig, engine: &Engine) {
    let idempotency = IdempotencyLayer::new(engine, |request| Some(request.extensions.get::<Account>()?.0.clone()))
        .name("invoices.send")
        .required()
        .for_actix()
        .extension(|request| account(request.request()));
    config
        .app_data(web::Data::new(engine.clone()))
        .service(web::resource("/invoices").wrap(idempotency).post(post_invoice))
        .route("/reminders", web::post().to(post_reminder));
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

    let shutdown = idem::shutdown_signal()?;
    let engine_to_drain = engine.clone();
    let server = HttpServer::new(move || App::new().configure(|config| routes(config, &engine)))
        // A worker that stops cancels the calls whose clients have disconnected, so shut down the engine first.
        .shutdown_signal(async move {
            shutdown.await;
            engine_to_drain.shutdown(Duration::from_secs(20)).await;
        });
    Ok(server.listen(listener)?.run().await?)
}
