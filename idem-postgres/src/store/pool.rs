//! The store's pool: a dedicated one, or a private one that follows the configuration of the application's pool.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use sqlx::pool::PoolConnection;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions, Connection, PgPool, Postgres};

use crate::drivers::sqlx::convert;
use crate::error::PostgresError;

/// The size of a private pool.
const CONNECTIONS: u32 = 8;

pub(super) type Pooled = PoolConnection<Postgres>;

pub(super) struct Pool {
    own: PgPool,
    source: Option<Source>,
}

/// The application's pool.
struct Source {
    pool: PgPool,
    /// Its connect options when they were last copied.
    copied: Mutex<Arc<PgConnectOptions>>,
}

impl Pool {
    pub(super) fn dedicated(own: PgPool) -> Self {
        Self { own, source: None }
    }

    pub(super) fn following(source: &PgPool) -> Self {
        let copied = source.connect_options();
        // The store replaces broken connections itself, so testing them first would only add a round trip.
        let options =
            source.options().clone().min_connections(0).max_connections(CONNECTIONS).test_before_acquire(false);
        // The store leaves no state for an `after_release` hook to clean up, so that would add a round trip too. sqlx
        // can replace a hook, but not remove it.
        let options = options.after_release(|_, _| Box::pin(async { Ok(true) }));
        let own = options.connect_lazy_with((*copied).clone());
        Self { own, source: Some(Source { pool: source.clone(), copied: Mutex::new(copied) }) }
    }

    /// Returns the store's own pool, updated with the source's connect options.
    fn current(&self) -> &PgPool {
        if let Some(source) = &self.source {
            let mut copied = source.copied.lock().unwrap_or_else(PoisonError::into_inner);
            let latest = source.pool.connect_options();
            if !Arc::ptr_eq(&copied, &latest) {
                self.own.set_connect_options((*latest).clone());
                *copied = latest;
            }
        }
        &self.own
    }

    /// Returns the maximum number of connections.
    pub(super) fn capacity(&self) -> usize {
        self.own.options().get_max_connections() as usize
    }

    /// Returns the server's host and port, or its socket directory and port.
    pub(super) fn address(&self) -> String {
        let options = self.current().connect_options();
        // sqlx connects to `hostaddr`, and then uses the host only to verify the server's certificate.
        let host = parameter(&options, "hostaddr").unwrap_or_else(|| options.get_host().to_owned());
        let port = options.get_port();
        match options.get_socket() {
            Some(directory) => format!("{}:{port}", directory.display()),
            None if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
            None => format!("{host}:{port}"),
        }
    }

    /// Returns whether connections may keep prepared statements.
    pub(super) fn caches_statements(&self) -> bool {
        parameter(&self.own.connect_options(), "statement-cache-capacity").as_deref() != Some("0")
    }

    pub(super) fn has_idle(&self) -> bool {
        self.own.num_idle() > 0
    }

    /// Drops the idle connections without waiting for the server.
    pub(super) fn discard_idle(&self) {
        std::iter::from_fn(|| self.own.try_acquire()).take(self.capacity()).for_each(discard);
    }

    /// Connects once. Unlike [`checkout`](Self::checkout), this does not retry, so it reports why a server is
    /// unreachable.
    pub(super) async fn probe(&self) -> Result<(), PostgresError> {
        let options = self.current().connect_options();
        options.connect().await.map_err(convert)?.close().await.map_err(convert)
    }

    /// Acquires a connection. Boxed, because opening one takes a large future.
    pub(super) async fn checkout(&self) -> Result<Pooled, PostgresError> {
        Box::pin(self.current().acquire()).await.map_err(convert)
    }
}

/// Omits the connect options, which contain the password.
impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.own.fmt(f)
    }
}

/// Drops a connection without waiting for the server.
pub(super) fn discard(connection: Pooled) {
    drop(connection.detach());
}

/// Returns an option that sqlx exposes only as a parameter of its URL.
fn parameter(options: &PgConnectOptions, name: &str) -> Option<String> {
    // `to_url_lossy` panics on a host or user name that a URL cannot hold, so replace both with placeholders first.
    let url = options.clone().host("localhost").username("user").to_url_lossy();
    url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}
