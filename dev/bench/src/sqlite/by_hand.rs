//! Deduplication as a service writes it with rusqlite: one connection behind a mutex, and a commit per write.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use rusqlite::Connection;

use crate::effect;
use crate::failure::Failure;

/// The settings of `SqliteStore`.
pub(super) const JOURNAL: &str = "PRAGMA synchronous = EXTRA";
/// The settings that most services would choose.
pub(super) const WAL: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL";

const SETUP: &str = "
    CREATE TABLE keys (key TEXT PRIMARY KEY, expires_at INTEGER NOT NULL, result TEXT);
    CREATE INDEX keys_expiry ON keys (expires_at)";
const CLAIM: &str = "INSERT OR IGNORE INTO keys VALUES (?1, unixepoch() + 86400, NULL)";
const READ: &str = "SELECT result FROM keys WHERE key = ?1";
const COMPLETE: &str = "UPDATE keys SET result = ?2 WHERE key = ?1";

#[derive(Clone)]
pub(super) struct ByHand(Arc<Mutex<Connection>>);

impl ByHand {
    pub(super) fn open(path: &Path, settings: &str) -> Result<Self, Failure> {
        let connection = Connection::open(path)?;
        connection.execute_batch(settings)?;
        connection.execute_batch(SETUP)?;
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    pub(super) async fn call(&self, order: &str) -> Result<String, Failure> {
        let key = order.to_owned();
        let claim = self.with_connection(move |connection| {
            if connection.prepare_cached(CLAIM)?.execute([&key])? == 1 {
                return Ok(None);
            }
            connection.prepare_cached(READ)?.query_row([&key], |row| row.get(0)).map(Some)
        });
        if let Some(stored) = claim.await? {
            return Ok(stored);
        }
        let receipt = effect::effect(order).await;
        let params = [order.to_owned(), receipt.clone()];
        self.with_connection(move |connection| connection.prepare_cached(COMPLETE)?.execute(params)).await?;
        Ok(receipt)
    }

    async fn with_connection<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let connection = Arc::clone(&self.0);
        let work = move || work(&connection.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(tokio::task::spawn_blocking(work).await??)
    }
}
