//! zero-to-production, a newsletter service. A form carries the key, and a second click waits for the first one's
//! redirect.

use actix_web::error::{ErrorBadRequest, ErrorInternalServerError, InternalError};
use actix_web::http::StatusCode;
use actix_web::test::{TestRequest, call_service, init_service};
use actix_web::{App, HttpResponse, web};
use idem::{Engine, OnConflict, Policy, idempotent, with_engine};
use serde::Deserialize;
use sqlx::{AssertSqlSafe, PgConnection, PgPool};
use test_support::Postgres;

use crate::support::{LONG, eventually};

// The configuration.

const BLOCKS: Policy = Policy::inherit().on_conflict(OnConflict::Wait(LONG)).retention(Policy::MAX_DURATION);

fn to_actix(error: idem::Error) -> actix_web::Error {
    let status = StatusCode::from_u16(error.status()).expect("a valid status");
    InternalError::new(error, status).into()
}

/// Returns where to redirect to. The service does not compare the other fields of a duplicate.
#[idempotent(name = "issues.publish", scope = user, key = form.key, skip_all, tx = tx, policy = BLOCKS, map_err = to_actix)]
async fn publish(tx: &mut PgConnection, user: u32, form: &Issue) -> actix_web::Result<String> {
    let insert = sqlx::query_scalar("INSERT INTO issues (title) VALUES ($1) RETURNING id").bind(&form.title);
    let id: i32 = insert.fetch_one(tx).await.map_err(ErrorInternalServerError)?;
    Ok(format!("/issues/{id}"))
}

// The service.

#[derive(Deserialize)]
struct Issue {
    #[serde(rename = "idempotency_key")]
    key: String,
    title: String,
}

async fn submit(
    user: web::Path<u32>,
    form: web::Form<Issue>,
    pool: web::Data<PgPool>,
) -> actix_web::Result<HttpResponse> {
    if form.key.len() >= 50 {
        return Err(ErrorBadRequest("the key is too long"));
    }
    let mut tx = pool.begin().await.map_err(ErrorInternalServerError)?;
    let location = publish(&mut tx, *user, &form).await?;
    tx.commit().await.map_err(ErrorInternalServerError)?;
    Ok(HttpResponse::SeeOther().insert_header(("location", location)).finish())
}

async fn count(pool: &PgPool, rows: &str) -> i64 {
    sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}"))).fetch_one(pool).await.expect("a count")
}

#[test]
fn a_form_that_is_submitted_twice_publishes_once_and_redirects_both_times() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql(idem::postgres::SCHEMA).expect("idem's schema");
    server.psql("CREATE TABLE issues (id serial, title text CHECK (title <> ''))").expect("a table");
    let engine = Engine::transactions_only().build().expect("valid settings");
    let test = async {
        let pool = PgPool::connect(&server.url()).await.expect("a pool");
        let app = App::new().app_data(web::Data::new(pool.clone())).route("/{user}/issues", web::post().to(submit));
        let app = init_service(app).await;
        let post = async |user: u32, key: &str, title: &str| {
            let request = TestRequest::post().uri(&format!("/{user}/issues"));
            let request = request.set_form([("idempotency_key", key), ("title", title)]);
            let response = call_service(&app, request.to_request()).await;
            (response.status().as_u16(), response.headers().get("location").cloned())
        };
        let redirect = |id: u32| (303, Some(format!("/issues/{id}").parse().expect("a header")));

        // The first click is held in its insert until the second one has found the key locked.
        let mut blocker = pool.begin().await.expect("a transaction");
        sqlx::query("LOCK TABLE issues").execute(&mut *blocker).await.expect("a lock");
        let unblock = async {
            eventually(async || count(&pool, "pg_locks WHERE NOT granted").await > 0).await;
            let polling = "pg_stat_activity WHERE state = 'idle in transaction' AND query LIKE '%idem_claim%'";
            eventually(async || count(&pool, polling).await > 0).await;
            blocker.rollback().await.expect("a rollback");
        };
        let (first, second, ()) = tokio::join!(post(1, "k", "News"), post(1, "k", "News"), unblock);
        assert_eq!([first, second], [redirect(1), redirect(1)]);
        assert_eq!(post(1, "k", "Edited").await, redirect(1));
        assert_eq!(post(2, "k", "News").await, redirect(2));

        for key in [String::new(), "k".repeat(50)] {
            assert_eq!(post(1, &key, "News").await, (400, None));
        }
        assert_eq!(post(1, "failed", "").await, (500, None));
        assert_eq!(post(1, "failed", "News").await.0, 303);
        assert_eq!(count(&pool, "issues").await, 3);
    };
    actix_web::rt::System::new().block_on(Box::pin(with_engine(engine, test)));
}
