//! actix-web doesn't use tower layers, so the handler reads the key and calls an annotated function.
//!
//! ```text
//! cargo run -p idem-http --example actix_service
//! curl -i localhost:8080/charges -H 'authorization: Bearer token-of-acme' -H 'idempotency-key: order-1' --json 4200
//! ```

use actix_web::http::StatusCode;
use actix_web::{App, HttpRequest, HttpResponse, HttpServer, ResponseError, web};
use idem::http::{Problem, parse_key};
use idem::{Engine, Outcome, idempotent};
use uuid::Uuid;

#[derive(Debug, thiserror::Error)]
enum ApiError {
    #[error("missing or invalid credentials")]
    Unauthorized,
    #[error("{}", .0.title())]
    Idem(Problem),
}

impl From<idem::Error> for ApiError {
    fn from(error: idem::Error) -> Self {
        Self::Idem(error.into())
    }
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        match self {
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            // actix-web uses another version of the `http` crate.
            Self::Idem(problem) => StatusCode::from_u16(problem.status().as_u16()).expect("a valid status"),
        }
    }

    fn error_response(&self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status_code());
        let Self::Idem(problem) = self else { return response.body(self.to_string()) };
        let (head, body) = problem.response().into_parts();
        for (name, value) in &head.headers {
            response.append_header((name.as_str(), value.as_bytes()));
        }
        response.body(body)
    }
}

// With `detach`, the charge finishes even if the handler is dropped.
#[idempotent(name = "payments.charge", scope = account, key = key, detach)]
async fn charge(account: String, key: Option<String>, cents: u64) -> Result<Outcome<String>, ApiError> {
    Ok(format!("receipt {} for {cents} cents", Uuid::new_v4()).into())
}

/// Stands in for real authentication.
fn account(request: &HttpRequest) -> Option<String> {
    Some(request.headers().get("authorization")?.to_str().ok()?.strip_prefix("Bearer token-of-")?.to_owned())
}

async fn post_charge(request: HttpRequest, cents: web::Json<u64>) -> Result<HttpResponse, ApiError> {
    let account = account(&request).ok_or(ApiError::Unauthorized)?;
    let key = parse_key(request.headers().get_all("idempotency-key")).map_err(ApiError::Idem)?;
    let receipt = charge(account, key, *cents).await?;
    let mut response = HttpResponse::Created();
    if receipt.is_replayed() {
        response.insert_header(("idempotent-replayed", "true"));
    }
    Ok(response.body(receipt.into_inner()))
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    config.route("/charges", web::post().to(post_charge));
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    idem::install(Engine::in_memory())?;
    Ok(HttpServer::new(|| App::new().configure(routes)).bind("127.0.0.1:8080")?.run().await?)
}
