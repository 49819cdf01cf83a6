//! Ends a slow round early if a migration is waiting for it, because every `enqueue` then waits behind that migration.

use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::timeout;

use super::publish::{Report, publish};
use super::rows::Row;
use crate::source::Publisher;
use sqlx::{Executor as _, PgConnection};

/// How often a round looks for a migration while it publishes. A faster round sends no query.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the sessions that wait for this round's table lock, for its rows or for its end. `VACUUM` needs none of
/// those. The savepoint keeps a missing privilege from aborting the round.
const WAITERS: &str = "
    SAVEPOINT idem_waiters;
    SELECT pid FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid));
    RELEASE idem_waiters";
const UNDO: &str = "ROLLBACK TO idem_waiters; RELEASE idem_waiters";
const NO_PRIVILEGE: &str = "42501";

/// Publishes `rows`, and stops early if a migration is waiting for the transaction `tx`.
pub(super) async fn publish_or_yield(
    tx: &mut PgConnection,
    publisher: &impl Publisher,
    rows: Vec<Row>,
) -> Result<Report, sqlx::Error> {
    let (interrupt, finished) = (SetOnce::new(), SetOnce::new());
    let publishing = async {
        let report = publish(publisher, rows, &interrupt).await;
        let _ = finished.set(());
        report
    };
    let watching = async {
        let found = find_migration(tx, &finished).await;
        // After an error, the round has lost its locks, and another relay may be publishing the same rows.
        if !matches!(found, Ok(false)) {
            let _ = interrupt.set(());
        }
        found
    };
    // Neither is cancelled, because the round continues on the same connection.
    let (report, found) = tokio::join!(publishing, watching);
    found.map(|_| report)
}

/// Returns `true` once a migration is waiting, or `false` once `finished` is set.
async fn find_migration(tx: &mut PgConnection, finished: &SetOnce<()>) -> Result<bool, sqlx::Error> {
    while timeout(CHECK_INTERVAL, finished.wait()).await.is_err() {
        match tx.fetch_all(WAITERS).await {
            Ok(waiters) if waiters.is_empty() => {}
            Ok(_) => return Ok(true),
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(NO_PRIVILEGE) => {
                tracing::warn!(target: "idem_queue::outbox::relay", %error, "the outbox relay cannot check for waiting migrations");
                tx.execute(UNDO).await?;
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
