//! The stores of the suite, and how each of them fails.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use idem::store::protocol::{List, Page, Step, Stored};
use idem::store::{RecordStore, Store, StoreError};
use idem::{Engine, EngineBuilder, Identity, MemoryStore, RedisStore};
use test_support::{Direction, Proxy, RedisServer};
use tokio::sync::watch;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Health {
    Up,
    /// Requests wait.
    Stalled,
    /// Requests fail.
    Down,
}

/// A server or a file that holds records.
pub(crate) struct Backend {
    open: Box<dyn Fn() -> EngineBuilder>,
    set_health: Box<dyn Fn(Health)>,
    /// `None` without a network.
    proxy: Option<Rc<Proxy>>,
    /// Deletes all records. It owns the server, and is `None` without one.
    empty: Option<Box<dyn Fn()>>,
}

impl Backend {
    fn new<S: Store>(open: impl Fn() -> S + 'static, set_health: impl Fn(Health) + 'static) -> Self {
        Self {
            open: Box::new(move || Engine::builder(open())),
            set_health: Box::new(set_health),
            proxy: None,
            empty: None,
        }
    }

    /// Puts a proxy in front of the server on `port`, and passes the proxy's port to `open`.
    fn proxied<S: Store>(port: u16, empty: impl Fn() + 'static, open: impl Fn(u16) -> S + 'static) -> Self {
        let proxy = Rc::new(Proxy::start(port).expect("a proxy"));
        let port = proxy.port();
        let shared = Rc::clone(&proxy);
        let set_health = move |health| {
            proxy.hold(Direction::ToServer, health == Health::Stalled);
            proxy.refuse(health == Health::Down);
            if health == Health::Down {
                proxy.cut();
            }
        };
        Self { proxy: Some(shared), empty: Some(Box::new(empty)), ..Self::new(move || open(port), set_health) }
    }

    /// Opens another store on the same records, as a new process would.
    pub(crate) fn open(&self) -> EngineBuilder {
        (self.open)()
    }

    pub(crate) fn set(&self, health: Health) {
        (self.set_health)(health);
    }

    pub(crate) fn lose_records(&self) {
        self.empty.as_ref().expect("a server")();
    }

    /// Delays the replies of a server.
    pub(crate) fn set_latency(&self, latency: Duration) {
        if let Some(proxy) = &self.proxy {
            proxy.delay(Direction::ToClient, latency);
        }
    }

    /// Breaks the open connections to a server.
    #[cfg(feature = "all-stores")]
    pub(crate) fn disconnect(&self) {
        if let Some(proxy) = &self.proxy {
            proxy.cut();
        }
    }
}

pub(crate) fn memory() -> Backend {
    let (sender, health) = watch::channel(Health::Up);
    let store = SharedMemory { records: Arc::default(), health };
    Backend::new(move || store.clone(), move |health| sender.send(health).expect("the store has a receiver"))
}

pub(crate) fn redis() -> Backend {
    on_redis(|url| RedisStore::from_url(url).expect("a URL"))
}

pub(crate) fn redis_pool() -> Backend {
    on_redis(|url| {
        let pool = deadpool_redis::Config::from_url(url).create_pool(Some(deadpool_redis::Runtime::Tokio1));
        RedisStore::new(pool.expect("a pool"))
    })
}

#[cfg(feature = "all-stores")]
pub(crate) fn cached_redis() -> Backend {
    on_redis(|url| idem::CachedStore::new(RedisStore::from_url(url).expect("a URL"), 1 << 20, crate::shop::AMPLE))
}

#[cfg(feature = "all-stores")]
pub(crate) fn postgres() -> Option<Backend> {
    on_postgres(idem::postgres::PostgresStore::new)
}

#[cfg(feature = "all-stores")]
pub(crate) fn cached_postgres() -> Option<Backend> {
    on_postgres(|pool| idem::CachedStore::new(idem::postgres::PostgresStore::new(pool), 1 << 20, crate::shop::AMPLE))
}

#[cfg(feature = "all-stores")]
pub(crate) fn postgres_group_commit() -> Option<Backend> {
    on_postgres(|pool| idem::postgres::PostgresStore::new(pool).group_commit())
}

/// Another program's exclusive lock is a stall if it is brief, and otherwise an outage.
#[cfg(feature = "all-stores")]
pub(crate) fn sqlite() -> Backend {
    let directory = tempfile::tempdir().expect("a directory");
    let other = rusqlite::Connection::open(directory.path().join("idem.db")).expect("a file");
    Backend::new(
        move || idem::SqliteStore::open(directory.path().join("idem.db")).expect("a store"),
        move |health| {
            let statement = if health == Health::Up { "ROLLBACK" } else { "BEGIN EXCLUSIVE" };
            other.execute_batch(statement).expect("the lock");
        },
    )
}

fn on_redis<S: Store>(open: fn(&str) -> S) -> Backend {
    let server = RedisServer::start().expect("redis-server");
    let port = server.port();
    let empty = move || server.accepts(&["FLUSHALL"]).expect("FLUSHALL");
    Backend::proxied(port, empty, move |port| open(&format!("redis://127.0.0.1:{port}")))
}

#[cfg(feature = "all-stores")]
fn on_postgres<S: Store>(open: fn(&sqlx::PgPool) -> S) -> Option<Backend> {
    let server = test_support::Postgres::start_or_skip(&[])?;
    server.psql(idem::postgres::SCHEMA).expect("a valid schema");
    let options: sqlx::postgres::PgConnectOptions = server.url().parse().expect("a URL");
    let open = move |port| open(&sqlx::PgPool::connect_lazy_with(options.clone().port(port)));
    let port = server.port();
    let empty = move || drop(server.psql("DELETE FROM idem_records").expect("the table"));
    Some(Backend::proxied(port, empty, open))
}

/// A `MemoryStore` that several engines can use, and that can fail.
#[derive(Debug, Clone)]
struct SharedMemory {
    records: Arc<MemoryStore>,
    health: watch::Receiver<Health>,
}

impl RecordStore for SharedMemory {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        let mut health = self.health.clone();
        let is_up =
            health.wait_for(|health| *health != Health::Stalled).await.is_ok_and(|health| *health == Health::Up);
        if !is_up {
            return Err(StoreError::Unavailable("the store is down".into()));
        }
        self.records.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.records.page(request).await
    }
}
