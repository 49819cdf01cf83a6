// A long job with a status endpoint. See docs/jobs.md.
// Run it with `cargo run --example recipes --features axum,redis-streams long_job`.

use axum::{Extension, Json, Router, extract::Path, http::StatusCode, routing::post};
use idem::admin::{InspectReply, Key, State, Status};
use idem::{Engine, ErrorKind, Identity, idempotent};
use tokio::sync::oneshot;

#[derive(Clone)]
struct Tenant(u64); // inserted by your authentication layer

#[derive(serde::Serialize)]
#[serde(tag = "status", rename_all = "snake_case")]
enum Job {
    Running,
    Done { url: String },
    Failed,
}

fn exports() -> Router {
    Router::new().route("/exports/{key}", post(start).get(status))
}

#[idempotent(
    name = "exports.build",
    scope = tenant,
    key = key,
    skip(started),
    retention = "7d",
)]
async fn export(tenant: u64, key: String, query: String, started: oneshot::Sender<()>) -> anyhow::Result<String> {
    let _ = started.send(()); // the client may have disconnected
    let object = build_export(tenant, &query).await; // your code, which returns its name
    object.inspect_err(|error| eprintln!("export {key:?} failed: {error}"))
}

async fn start(Extension(Tenant(tenant)): Extension<Tenant>, Path(key): Path<String>, query: String) -> StatusCode {
    let (started, has_started) = oneshot::channel();
    let call = tokio::spawn(export(tenant, key, query, started));
    if has_started.await.is_ok() {
        return StatusCode::ACCEPTED;
    }
    // The call has ended without running the job.
    match call.await {
        Ok(Ok(_)) => StatusCode::ACCEPTED, // a duplicate of a finished job
        Ok(Err(error)) => match error.downcast_ref().map(idem::Error::kind) {
            Some(ErrorKind::InFlight) => StatusCode::ACCEPTED,
            Some(ErrorKind::Mismatch) => StatusCode::UNPROCESSABLE_ENTITY,
            Some(ErrorKind::InvalidKey) => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        },
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

async fn status(
    Extension(Tenant(tenant)): Extension<Tenant>,
    Path(key): Path<String>,
) -> Result<Json<Job>, StatusCode> {
    match find_job(tenant, &key).await {
        Ok(Some(job)) => Ok(Json(job)),
        Ok(None) => Err(StatusCode::NOT_FOUND),
        Err(_) => Err(StatusCode::SERVICE_UNAVAILABLE),
    }
}

async fn find_job(tenant: u64, key: &str) -> anyhow::Result<Option<Job>> {
    let scope = Key::of(&tenant)?;
    let Ok(key) = Key::of(key) else { return Ok(None) };
    let identity = Identity::new("exports.build", Some(&scope), &key);
    let reading = Engine::current().read(&identity).await?;
    let InspectReply::Known(known) = reading.reply else { return Ok(None) };
    let state = reading.record.map(|record| record.state);
    let job = match (known.status, state) {
        (Status::InFlight { .. }, _) => Job::Running,
        (_, Some(State::Completed(result))) => {
            let object: String = result.decode()?;
            let url = sign_link(&object).await?; // your code
            Job::Done { url }
        }
        _ => Job::Failed, // it returned an error or crashed
    };
    Ok(Some(job))
}
