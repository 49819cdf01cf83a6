//! A private database, an engine and the mock, for one test.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::{Duration, Instant};

use idem::admin::Key;
use idem::store::record::Record;
use idem::{Engine, ErrorKind, Fence, Identity, Policy, with_engine};
use sqlx::{AssertSqlSafe, Executor as _, PgPool};
use tempfile::TempDir;
use test_support::{Postgres, RedisServer};
use tracing::subscriber::DefaultGuard;

use crate::clients::Client;
use crate::mock::Mock;
use crate::plain::service::{PayError, Payments};
use crate::store::Store;

/// A limit that only a hang exceeds.
pub(crate) const LIMIT: Duration = Duration::from_mins(2);
/// The total of every order that [`Shop::start`] creates.
pub(crate) const CENTS: i64 = 4200;
pub(crate) const DEPLOYMENT: &str = "shop";

pub(crate) struct Shop {
    pub(crate) db: PgPool,
    pub(crate) store: Store,
    pub(crate) engine: Engine,
    pub(crate) mock: Arc<Mock>,
    pub(crate) server: Postgres,
    pub(crate) dir: TempDir,
    _subscriber: DefaultGuard,
}

impl Shop {
    /// Starts the example's database with tenant 1's orders `a` to `d`. Without Postgres, the caller skips its test.
    pub(crate) async fn start() -> Option<Self> {
        let shop = Self::empty(Duration::ZERO).await?;
        for order in ["a", "b", "c", "d"] {
            shop.place_order(1, order).await;
        }
        Some(shop)
    }

    pub(crate) async fn empty(latency: Duration) -> Option<Self> {
        let server = Postgres::start_or_skip(&["max_connections=200"])?;
        let dir = TempDir::new().unwrap();
        let log = Arc::new(File::options().create(true).append(true).open(dir.path().join("log")).unwrap());
        let subscriber = tracing::subscriber::set_default(logger().with_writer(log).finish());
        let db = PgPool::connect(&server.url()).await.unwrap();
        db.execute(idem::postgres::SCHEMA).await.unwrap();
        db.execute(include_str!("../../../examples/payment/schema.sql")).await.unwrap();
        let store = Store::Postgres(db.clone());
        let engine = store.engine(Policy::new());
        let mock = Mock::start(&dir.path().join("mock"), latency);
        Some(Self { db, store, engine, mock, server, dir, _subscriber: subscriber })
    }

    /// Like [`start`](Self::start), but the engine's store is a Redis with an AOF.
    pub(crate) async fn on_redis() -> Option<Self> {
        let mut shop = Self::start().await?;
        shop.store = Store::Redis(RedisServer::start().unwrap());
        shop.engine = shop.store.engine(Policy::new());
        Some(shop)
    }

    pub(crate) fn client(&self) -> Client {
        Client { socket: self.dir.path().join("mock"), worker: 0, breakpoint: None }
    }

    pub(crate) fn payments(&self) -> Payments {
        crate::plain::payments(self.db.clone(), self.client())
    }

    pub(crate) async fn place_order(&self, tenant: i64, order: &str) {
        self.run(&format!("INSERT INTO orders VALUES ({tenant}, '{order}', 'ann@example.org', {CENTS})")).await;
    }

    /// Runs `calls` on this shop's engine.
    pub(crate) async fn on_engine<T>(&self, calls: impl Future<Output = T>) -> T {
        with_engine(self.engine.clone(), Box::pin(calls)).await
    }

    pub(crate) async fn pay(&self, order: &str, card: &str) -> Result<String, PayError> {
        self.on_engine(self.payments().pay(order, Some(card))).await
    }

    pub(crate) async fn webhook(&self, order: &str) -> Result<(), PayError> {
        self.on_engine(self.payments().webhook(&reference(order))).await
    }

    /// Lets `interval` pass, and runs one round of the job.
    pub(crate) async fn job_after(&self, interval: &str) {
        self.advance(interval).await;
        self.on_engine(self.payments().finish_pending()).await.unwrap();
    }

    /// Makes the pending rows and idem's records older by `interval`.
    pub(crate) async fn advance(&self, interval: &str) {
        let back = format!("- interval '{interval}'");
        self.run(&format!("UPDATE pending SET created_at = created_at {back}, due_at = due_at {back}")).await;
        self.run(&format!("UPDATE idem_records SET expires_at = expires_at {back}")).await;
        if let Store::Redis(server) = &self.store {
            let query = format!("SELECT (extract(epoch FROM interval '{interval}') * 1000)::bigint::text");
            let script = "for _, key in ipairs(redis.call('KEYS', '*')) do
                redis.call('PEXPIRE', key, string.format('%d', redis.call('PTTL', key) - ARGV[1]))
            end";
            server.accepts(&["EVAL", script, "0", &self.texts(&query).await[0]]).unwrap();
        }
    }

    /// Makes the only try of `charge` start six minutes earlier, which its fencing token shows.
    pub(crate) async fn backdate_charge(&self) {
        let select = sqlx::query_scalar("SELECT record FROM idem_records WHERE identity LIKE 'payments.charge:%'");
        let bytes: Vec<u8> = select.fetch_one(&self.db).await.unwrap();
        let mut record = Record::from_bytes(&bytes.into()).unwrap();
        record.fence = Fence::new(record.fence.get() - 360_000_000);
        let update = sqlx::query("UPDATE idem_records SET record = $1 WHERE identity LIKE 'payments.charge:%'");
        update.bind(record.to_bytes().to_vec()).execute(&self.db).await.unwrap();
    }

    /// Makes every credit fail during `calls`, which leaves their orders charged but not paid.
    pub(crate) fn without_credits<T>(&self, calls: impl Future<Output = T>) -> impl Future<Output = T> {
        let calls = Box::pin(calls);
        async move {
            self.run("ALTER TABLE credits ADD CONSTRAINT closed CHECK (false) NOT VALID").await;
            let result = calls.await;
            self.run("ALTER TABLE credits DROP CONSTRAINT closed").await;
            result
        }
    }

    /// Lets a total change at any time, as in a service that does not enforce the example's rule.
    pub(crate) async fn unlock_totals(&self) {
        let keys = "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname)
            FROM pg_constraint WHERE confrelid = 'orders'::regclass";
        self.run(&self.texts(keys).await.join(";")).await;
    }

    pub(crate) async fn run(&self, statements: &str) {
        self.db.execute(AssertSqlSafe(statements)).await.unwrap();
    }

    pub(crate) async fn texts(&self, query: &str) -> Vec<String> {
        sqlx::query_scalar(AssertSqlSafe(query)).fetch_all(&self.db).await.unwrap()
    }

    /// Returns whether any statement is waiting for a lock.
    pub(crate) async fn has_lock_waiter(&self) -> bool {
        !self.texts("SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock'").await.is_empty()
    }

    /// Returns the order of each pending row.
    pub(crate) async fn pending(&self) -> Vec<String> {
        self.texts("SELECT order_id FROM pending ORDER BY id").await
    }

    /// Returns an order's charges, its credits, and whether it is marked as paid.
    pub(crate) async fn books(&self, order: &str) -> (Vec<i64>, Vec<i64>, bool) {
        let sql = "SELECT array(SELECT cents FROM credits WHERE (tenant, order_id) = (1, $1)), receipt IS NOT NULL
            FROM orders WHERE (tenant, id) = (1, $1)";
        let (credits, paid) = sqlx::query_as(sql).bind(order).fetch_one(&self.db).await.unwrap();
        (self.mock.charges(&reference(order)), credits, paid)
    }

    /// Returns the reference of each blocked charge.
    pub(crate) async fn blocked(&self) -> Vec<String> {
        let mut references = Vec::new();
        for (identity, _) in self.engine.unresolved("payments.charge", Duration::ZERO).await.unwrap() {
            let scope_and_key = identity.text().strip_prefix("payments.charge:").unwrap();
            references.push(format!("{DEPLOYMENT}/{}", scope_and_key.replace(':', "/")));
        }
        references.sort();
        references
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Returns how many lines of the log have `text` and name `order`.
    pub(crate) fn logged(&self, order: &str, text: &str) -> usize {
        self.log().lines().filter(|line| line.contains(&format!("order={order:?}")) && line.contains(text)).count()
    }
}

/// Returns the provider's reference for an order of tenant 1.
pub(crate) fn reference(order: &str) -> String {
    format!("{DEPLOYMENT}/1/{order}")
}

pub(crate) fn charge_of(order: &str) -> Identity {
    Identity::new("payments.charge", Some(&Key::of(&1_i64).unwrap()), &Key::of(order).unwrap())
}

pub(crate) fn logger() -> tracing_subscriber::fmt::SubscriberBuilder {
    tracing_subscriber::fmt().with_ansi(false)
}

/// The books of an order that was charged and credited once.
pub(crate) fn paid() -> (Vec<i64>, Vec<i64>, bool) {
    (vec![CENTS], vec![CENTS], true)
}

pub(crate) fn only_charged() -> (Vec<i64>, Vec<i64>, bool) {
    (vec![CENTS], vec![], false)
}

pub(crate) fn untouched() -> (Vec<i64>, Vec<i64>, bool) {
    (vec![], vec![], false)
}

#[track_caller]
pub(crate) fn kind(result: Result<String, PayError>) -> ErrorKind {
    match result {
        Err(PayError::Idem(error)) => error.kind(),
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < LIMIT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
