//! Transaction middleware inside the layer, as in the example, and what goes wrong if it is outside.

#[path = "../../examples/sqlx_transaction.rs"]
#[expect(dead_code, reason = "the tests replace `main`")]
mod example;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::routing::post;
use futures_util::stream;
use idem::postgres::{PostgresStore, SCHEMA};
use idem::{Engine, OnConflict, Policy};
use sqlx::{AssertSqlSafe, PgPool};
use test_support::{Direction, Postgres, Proxy};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::{advance, pause, resume, timeout};
use tower::ServiceExt as _;

use crate::support::{Answer, LONG, eventually, send};

#[derive(Clone, Copy)]
enum Transaction {
    Inside,
    Outside,
}

struct Shop {
    url: String,
    pool: PgPool,
    /// Locked for as long as the server has not dropped a request's future.
    serving: Arc<Mutex<()>>,
    server: Postgres,
}

impl Shop {
    async fn start(position: Transaction) -> Option<Self> {
        let server = Postgres::start_or_skip(&[])?;
        server.psql(SCHEMA).expect("idem's schema");
        server.psql(example::TABLES).expect("the example's schema");
        let pool = PgPool::connect(&server.url()).await.expect("a pool");
        let engine = Engine::builder(PostgresStore::new(&pool)).store_timeout(LONG);
        let engine = engine.policy(Policy::new().on_conflict(OnConflict::Wait(LONG))).build().expect("valid settings");
        let app = match position {
            Transaction::Inside => example::app(&engine, pool.clone()),
            Transaction::Outside => {
                let (state, transaction) = example::Tx::setup(pool.clone());
                let routes = Router::new().route("/orders", post(example::create_order));
                routes.layer(example::idempotency(&engine)).layer(transaction).with_state(state)
            }
        };
        let serving = Arc::new(Mutex::new(()));
        let lock = Arc::clone(&serving);
        let app = app.layer(from_fn(move |request: Request, next: Next| {
            let lock = Arc::clone(&lock);
            async move {
                let _serving = lock.lock().await;
                next.run(request).await
            }
        }));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/orders", listener.local_addr().expect("an address"));
        tokio::spawn(async { axum::serve(listener, app).await });
        Some(Self { url, pool, serving, server })
    }

    async fn order(&self) -> Answer {
        send(reqwest::Client::new().post(&self.url).header("idempotency-key", "order-1").body("book")).await
    }

    async fn run(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.expect("valid SQL");
    }

    async fn count(&self, rows: &str) -> i64 {
        sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")))
            .fetch_one(&self.pool)
            .await
            .expect("a count")
    }

    /// Retries, and returns the status, whether it was replayed, and the number of orders.
    async fn retry(&self) -> (u16, bool, i64) {
        let answer = self.order().await;
        (answer.status, answer.is_replay(), self.count("orders").await)
    }
}

#[tokio::test]
async fn after_a_disconnect_the_order_exists_only_if_the_transaction_is_inside() {
    for (position, expected) in [(Transaction::Inside, (201, true, 1)), (Transaction::Outside, (201, true, 0))] {
        let Some(shop) = Shop::start(position).await else { return };
        let mut blocker = shop.pool.begin().await.expect("a transaction");
        sqlx::query("LOCK TABLE orders").execute(&mut *blocker).await.expect("a lock");
        tokio::select! {
            answer = shop.order() => panic!("the insert was not blocked: {answer:?}"),
            () = eventually(async || shop.count("pg_locks WHERE NOT granted").await > 0) => {}
        }
        eventually(async || shop.serving.try_lock().is_ok()).await;
        blocker.rollback().await.expect("a rollback");
        assert_eq!(shop.retry().await, expected);
    }
}

#[tokio::test]
async fn after_a_failed_commit_the_retry_runs_only_if_the_transaction_is_inside() {
    for (position, expected) in [(Transaction::Inside, (201, false, 1)), (Transaction::Outside, (201, true, 0))] {
        let Some(shop) = Shop::start(position).await else { return };
        shop.run("CREATE TABLE items (name text PRIMARY KEY)").await;
        shop.run("ALTER TABLE orders ADD FOREIGN KEY (item) REFERENCES items DEFERRABLE INITIALLY DEFERRED").await;
        assert_eq!(shop.retry().await, (500, false, 0));
        shop.run("INSERT INTO items VALUES ('book')").await;
        assert_eq!(shop.retry().await, expected);
    }
}

#[tokio::test]
async fn a_blocked_insert_times_out_and_is_rolled_back() {
    let Some(shop) = Shop::start(Transaction::Inside).await else { return };
    let mut blocker = shop.pool.begin().await.expect("a transaction");
    sqlx::query("LOCK TABLE orders").execute(&mut *blocker).await.expect("a lock");
    let expire = async {
        eventually(async || shop.count("pg_locks WHERE NOT granted").await > 0).await;
        pause();
        advance(Duration::from_secs(10)).await;
        resume();
    };
    let (answer, ()) = tokio::join!(timeout(LONG, shop.order()), expire);
    assert_eq!(answer.expect("a response").status, 504);
    blocker.rollback().await.expect("a rollback");
    assert_eq!(shop.retry().await, (201, false, 1));
}

#[tokio::test]
async fn a_stalled_upload_ends() {
    let Some(shop) = Shop::start(Transaction::Inside).await else { return };
    let app = example::app(&Engine::in_memory(), shop.pool.clone());
    let body = Body::from_stream(stream::pending::<std::io::Result<Bytes>>());
    let request = Request::post("/orders").header("idempotency-key", "order-1").body(body).expect("a request");
    pause();
    let Ok(response) = timeout(Duration::from_secs(20), app.oneshot(request)).await.expect("a response");
    assert_eq!(response.status(), 504);
}

#[tokio::test]
async fn a_begin_that_times_out_leaves_no_transaction_open() {
    let Some(shop) = Shop::start(Transaction::Inside).await else { return };
    let proxy = Proxy::start(shop.server.port()).expect("a proxy");
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());
    let pool = sqlx::postgres::PgPoolOptions::new().test_before_acquire(false).connect(&url).await.expect("a pool");
    let engine = Engine::in_memory();
    let app = example::app(&engine, pool);
    let post = |request: http::request::Builder| app.clone().oneshot(request.body(Body::from("book")).unwrap());
    assert_eq!(post(Request::post("/orders")).await.unwrap().status(), 400);

    proxy.hold(Direction::ToClient, true);
    let expire = async {
        eventually(async || proxy.held(Direction::ToClient) > 0).await;
        pause();
        advance(Duration::from_secs(15)).await;
        resume();
    };
    let (response, ()) = tokio::join!(post(Request::post("/orders").header("idempotency-key", "order-1")), expire);
    assert_eq!(response.unwrap().status(), 504);
    proxy.hold(Direction::ToClient, false);
    assert_eq!(engine.shutdown(LONG).await, 0);
    eventually(async || shop.count("pg_stat_activity WHERE state = 'idle in transaction'").await == 0).await;
    assert_eq!(shop.count("orders").await, 0);
}
