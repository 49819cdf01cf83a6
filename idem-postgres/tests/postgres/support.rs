//! What the tests share: a database with a table of payments, and a function that books one.

use std::time::{Duration, Instant};

use idem::postgres::PostgresStore;
use idem::{Engine, Error, Outcome, idempotent};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, PgConnection, PgPool};
use test_support::Postgres;

pub(crate) const FIRST_SCHEMA: &str = include_str!("../../../tests/compat/fixtures/70c77ef/schema.sql");
pub(crate) const SECOND_SCHEMA: &str = include_str!("../../../tests/compat/fixtures/2922253/schema.sql");
/// The script of 0.1.21.
pub(crate) const PREVIOUS_SCHEMA: &str = include_str!("../../../tests/compat/fixtures/8e63eae/schema.sql");

/// A limit that only a hang exceeds.
pub(crate) const LIMIT: Duration = Duration::from_secs(20);

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PayError {
    #[error(transparent)]
    Sql(#[from] sqlx::Error),
    #[error("{0}")]
    Idem(#[from] Error),
}

/// Books a payment, and gives its number.
#[idempotent(name = "payments.capture", key = order, tx = tx)]
pub(crate) async fn capture(tx: &mut PgConnection, order: &str, cents: i64) -> Result<Outcome<i64>, PayError> {
    let insert = sqlx::query_scalar("INSERT INTO payments (order_id, cents) VALUES ($1, $2) RETURNING id");
    let id: i64 = insert.bind(order).bind(cents).fetch_one(tx).await?;
    Ok(id.into())
}

/// A private server with idem's schema, and connections to it.
pub(crate) struct Db {
    pub(crate) pool: PgPool,
    pub(crate) server: Postgres,
}

impl Db {
    /// Without Postgres on this machine there is none, and the caller skips its test.
    pub(crate) async fn start(settings: &[&str]) -> Option<Self> {
        let server = Postgres::start_or_skip(settings)?;
        // It is asked for nothing but its settings, so all tests can share it.
        let _ = idem::install(Engine::in_memory());
        let pool = PgPoolOptions::new().max_connections(32).connect(&server.url()).await.expect("a connection");
        let db = Self { pool, server };
        db.run(idem::postgres::SCHEMA).await;
        db.run("CREATE TABLE payments (id bigserial PRIMARY KEY, order_id text NOT NULL, cents bigint NOT NULL)").await;
        Some(db)
    }

    pub(crate) async fn run(&self, statements: &str) {
        sqlx::raw_sql(AssertSqlSafe(statements)).execute(&self.pool).await.expect("valid SQL");
    }

    pub(crate) async fn number(&self, query: &str) -> i64 {
        sqlx::query_scalar(AssertSqlSafe(query)).fetch_one(&self.pool).await.expect("a number")
    }

    /// Replaces idem's schema with schema 1.
    pub(crate) async fn use_first_schema(&self) {
        self.run("DROP TABLE idem_records, idem_versions; DROP ROUTINE IF EXISTS idem_claim, idem_sweep, idem_swap")
            .await;
        self.run(FIRST_SCHEMA).await;
    }

    pub(crate) async fn count(&self, what: &str) -> i64 {
        sqlx::query_scalar(AssertSqlSafe(format!("SELECT count({what}) FROM payments")))
            .fetch_one(&self.pool)
            .await
            .expect("a number")
    }

    /// A payment in a transaction of its own, again while another call has the key.
    pub(crate) async fn pay(&self, order: &str) -> Outcome<i64> {
        loop {
            let mut tx = self.pool.begin().await.expect("a transaction");
            match capture(&mut tx, order, 1).await {
                Ok(payment) => {
                    tx.commit().await.expect("it commits");
                    return payment;
                }
                Err(error) => assert!(is_conflict(&error), "{error:?}"),
            }
            drop(tx);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

pub(crate) fn is_conflict(error: &PayError) -> bool {
    matches!(error, PayError::Idem(error) if error.kind() == idem::ErrorKind::InFlight)
}

pub(crate) fn url(port: u16) -> String {
    format!("postgres://postgres@127.0.0.1:{port}/postgres")
}

pub(crate) fn pool(url: &str) -> PgPool {
    PgPool::connect_lazy(url).expect("a valid URL")
}

/// Returns an engine on a `PostgresStore`, with a timeout that tolerates a busy machine.
pub(crate) fn engine(pool: &PgPool) -> Engine {
    Engine::builder(PostgresStore::new(pool)).store_timeout(LIMIT).build().expect("valid settings")
}

/// Makes a call without a transaction.
pub(crate) async fn ship(engine: &Engine, order: &str) -> Result<Outcome<u32>, Error> {
    engine.operation("orders.ship").key(order).run(async |_| Ok(7.into())).await
}

/// Makes the same call as [`ship`] in a transaction.
pub(crate) async fn ship_in(engine: &Engine, tx: &mut PgConnection, order: &str) -> Result<Outcome<u32>, Error> {
    engine.operation("orders.ship").key(order).run_in(tx, async |_, _| Ok(8.into())).await
}

pub(crate) async fn set_isolation(tx: &mut PgConnection, level: &str) {
    sqlx::raw_sql(AssertSqlSafe(format!("SET TRANSACTION ISOLATION LEVEL {level}")))
        .execute(tx)
        .await
        .expect("a valid level");
}

pub(crate) async fn insert(tx: &mut PgConnection, order: &str) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO payments (order_id, cents) VALUES ($1, 1)").bind(order).execute(tx).await.map(drop)
}

pub(crate) async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < LIMIT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
