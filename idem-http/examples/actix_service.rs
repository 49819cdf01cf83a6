//! actix-web, with the middleware on one route and an annotated function behind another.
//!
//! ```text
//! cargo run -p idem-http --example actix_service
//! curl -i localhost:8080/invoices -H 'authorization: Bearer token-of-acme' -H 'idempotency-key: order-1' --json 4200
//! ```
//!
//! The records are in memory unless you set `REDIS_URL`. Pass an address to listen on another port.

#![allow(clippy::print_stdout, reason = "the example shows where it listens")]

use std::time::Duration;

use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::error::{ErrorGatewayTimeout, ErrorUnauthorized};
use actix_web::middleware::{Next, from_fn};
use actix_web::{App, HttpRequest, HttpResponse, HttpServer, web};
use idem::http::{ClientKey, IdempotencyLayer, Problem, parse_key};
use idem::{Engine, Outcome, RedisStore, idempotent};
use tokio::time::{error::Elapsed, sleep, timeout};
use uuid::Uuid;

/// The amount for which the mail service never responds.
pub(crate) const HANGING_CENTS: u64 = 1300;

#[derive(Clone)]
struct Account(String);

/// Stands in for real authentication.
fn account(request: &HttpRequest) -> Option<Account> {
    let token = request.headers().get("authorization")?.to_str().ok()?;
    Some(Account(token.strip_prefix("Bearer token-of-")?.to_owned()))
}

#[derive(Debug, thiserror::Error)]
enum MailError {
    #[error("the mail service did not respond")]
    Timeout(#[from] Elapsed),
    #[error(transparent)]
    Idem(#[from] idem::Error),
}

impl From<MailError> for actix_web::Error {
    fn from(error: MailError) -> Self {
        match error {
            MailError::Timeout(_) => ErrorGatewayTimeout(error),
            MailError::Idem(error) => Problem::from(error).into(),
        }
    }
}

/// Stands in for a request to the mail service, which returns the message's ID.
async fn send_mail(cents: u64) -> Result<Uuid, MailError> {
    let request = sleep(if cents == HANGING_CENTS { Duration::MAX } else { Duration::from_millis(100) });
    // Both routes outlive their client, so nothing else ends a request that hangs.
    timeout(Duration::from_secs(10), request).await?;
    Ok(Uuid::new_v4())
}

async fn post_invoice(cents: web::Json<u64>) -> actix_web::Result<HttpResponse> {
    let id = send_mail(*cents).await?;
    Ok(HttpResponse::Created().body(format!("invoice {id} for {cents} cents")))
}

// With `detach`, the reminder is sent even if the handler is dropped.
#[idempotent(name = "invoices.remind", engine = engine, scope = account, key = key, skip(engine), detach)]
async fn remind(engine: Engine, account: String, key: ClientKey, cents: u64) -> Result<Outcome<String>, MailError> {
    let id = send_mail(cents).await?;
    Ok(format!("reminder {id} for {cents} cents").into())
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

/// Ends a stalled upload. This must be outside the idempotency middleware, which reads the body.
async fn time_limit(request: ServiceRequest, next: Next<BoxBody>) -> actix_web::Result<ServiceResponse> {
    timeout(Duration::from_secs(15), next.call(request)).await.map_err(ErrorGatewayTimeout)?
}

pub(crate) fn routes(config: &mut web::ServiceConfig, engine: &Engine) {
    let idempotency = IdempotencyLayer::new(engine, |request| Some(request.extensions.get::<Account>()?.0.clone()))
        .name("invoices.send")
        .required()
        .for_actix()
        .extension(|request| account(request.request()));
    config
        .app_data(web::Data::new(engine.clone()))
        .service(web::resource("/invoices").wrap(idempotency).wrap(from_fn(time_limit)).post(post_invoice))
        .service(web::resource("/reminders").wrap(from_fn(time_limit)).post(post_reminder));
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    // All workers share one engine, so create it outside the closure.
    let engine = if let Ok(url) = std::env::var("REDIS_URL") {
        Engine::new(RedisStore::from_url(&url)?)
    } else {
        tracing::warn!("REDIS_URL is not set, so records are in memory and lost on exit");
        Engine::in_memory()
    };
    engine.ready().await?;
    let listener = std::net::TcpListener::bind(std::env::args().nth(1).as_deref().unwrap_or("127.0.0.1:8080"))?;
    println!("listening on {}", listener.local_addr()?);

    let shutdown = idem::shutdown_signal()?;
    let engine_to_drain = engine.clone();
    let server = HttpServer::new(move || App::new().configure(|config| routes(config, &engine)))
        // A worker that stops cancels the calls whose clients have disconnected, so shut down the engine first.
        // It then admits only nested calls, so the steps of a request belong in one annotated function.
        // That function needs their `skip`, and their `reject` unless an earlier step has an unprotected side effect.
        .shutdown_signal(async move {
            shutdown.await;
            engine_to_drain.shutdown(Duration::from_secs(20)).await;
        });
    Ok(server.listen(listener)?.run().await?)
}
