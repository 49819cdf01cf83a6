//! Moves committed rows from the outbox to a broker.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use idem_core::metrics::{OUTBOX_OLDEST_SECONDS, describe_metrics};
use sqlx::postgres::PgRow;
use sqlx::{PgPool, Row};
use tokio::time::{Instant, sleep, timeout};

use crate::backoff::Backoff;
use crate::error::{QueueError, require};
use crate::message::Message;
use crate::source::Publisher;

const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits a whole round, in case the database stops responding.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);
/// Applies while the database or the broker is down. Each row also has its own backoff.
const OUTAGE_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(2) };

/// Elects one relay per table; the lock's first key is "idem" in ASCII. The timeout outlasts a publish, and releases
/// the lock if the relay freezes.
const ELECT: &str = "
    SELECT pg_try_advisory_xact_lock(1768187245, 'idem_outbox'::regclass::oid::int),
           (SELECT extract(epoch FROM clock_timestamp() - created_at)::float8 FROM idem_outbox ORDER BY id LIMIT 1),
           set_config('idle_in_transaction_session_timeout', '30s', true)";
/// Ids commit out of order, so the scan always starts at the beginning. New rows sort first and failed rows take turns;
/// in id order, a backlog for one broken destination would fill every round.
const SELECT: &str = "
    SELECT id, destination, message_id, key, payload, header_names, header_values, failures
    FROM idem_outbox WHERE retry_at <= now() ORDER BY retry_at, id LIMIT 100 FOR UPDATE SKIP LOCKED";
const DELETE: &str = "DELETE FROM idem_outbox WHERE id = ANY ($1)";
const POSTPONE: &str = "
    UPDATE idem_outbox
    SET failures = failures + 1, retry_at = clock_timestamp() + make_interval(secs => $2), last_error = $3
    WHERE id = ANY ($1)";

/// Publishes the rows of the outbox, and deletes each one after the broker has confirmed it.
///
/// Any number of relays can run; an advisory lock lets one publish at a time. Committed rows for one destination are
/// published in insertion order, except that later rows overtake a row that failed. A row is never discarded.
#[must_use = "a relay does nothing until `run` is awaited"]
pub struct Relay<P> {
    pool: PgPool,
    publisher: P,
    poll_interval: Duration,
}

/// Rows that succeed or fail together.
#[derive(Default)]
struct Batch {
    destination: String,
    failures: u32,
    ids: Vec<i64>,
    messages: Vec<Message>,
}

enum Round {
    Idle,
    Published,
    Failed(QueueError),
}

impl<P: Publisher> Relay<P> {
    /// Creates a relay that uses one connection from `pool` at a time.
    pub fn new(pool: PgPool, publisher: P) -> Self {
        Self { pool, publisher, poll_interval: Duration::from_millis(100) }
    }

    /// Sets how often an idle relay checks for rows. The default is 100 ms.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval;
        self
    }

    /// Publishes rows until `shutdown` completes, and finishes the current batch before returning.
    ///
    /// # Errors
    ///
    /// Fails if the table is missing or inaccessible, or if the pool or the publisher is closed. Other errors are
    /// logged and retried.
    ///
    /// # Cancellation
    ///
    /// Dropping the future leaves the current batch in the outbox, and the next relay publishes it again.
    pub async fn run(self, shutdown: impl Future) -> Result<(), QueueError> {
        require(!self.poll_interval.is_zero(), "`poll_interval` must be positive")?;
        describe_metrics();
        let mut shutdown = pin!(shutdown.map(drop));
        let mut age = Age { seconds: 0.0, measured_at: Instant::now() };
        let mut failures = 0_u32;
        loop {
            let round = match timeout(ROUND_TIMEOUT, Box::pin(self.round(&mut age))).await {
                Ok(Ok(round)) => round,
                Ok(Err(error)) if is_fatal(&error) => return Err(QueueError::client(error)),
                Ok(Err(error)) => Round::Failed(QueueError::client(error)),
                Err(_) => Round::Failed(QueueError::client("the database did not respond in time")),
            };
            // The age keeps growing while the database is unreachable, so that the alert still fires.
            let unobserved = if matches!(round, Round::Failed(_)) { age.measured_at.elapsed() } else { Duration::ZERO };
            metrics::gauge!(OUTBOX_OLDEST_SECONDS).set(age.seconds + unobserved.as_secs_f64());
            let delay;
            (delay, failures) = match round {
                Round::Idle => (self.poll_interval, 0),
                Round::Published => (Duration::ZERO, 0),
                Round::Failed(error) if self.publisher.is_closed() => return Err(error),
                Round::Failed(error) => {
                    tracing::warn!(%error, "the outbox relay published nothing and will retry");
                    (OUTAGE_BACKOFF.delay(failures), failures.saturating_add(1))
                }
            };
            tokio::select! {
                biased;
                () = &mut shutdown => return Ok(()),
                () = sleep(delay) => {}
            }
        }
    }

    async fn round(&self, age: &mut Age) -> Result<Round, sqlx::Error> {
        let mut tx = self.pool.begin_with("BEGIN ISOLATION LEVEL READ COMMITTED").await?;
        let (is_elected, oldest): (bool, Option<f64>) = sqlx::query_as(ELECT).fetch_one(&mut *tx).await?;
        *age = Age { seconds: oldest.unwrap_or(0.0), measured_at: Instant::now() };
        let mut round = Round::Idle;
        if is_elected && oldest.is_some() {
            let batches = group(sqlx::query(SELECT).fetch_all(&mut *tx).await?)?;
            let results = join_all(batches.iter().map(|batch| self.publish(batch))).await;
            let mut published = Vec::new();
            for (batch, result) in batches.into_iter().zip(results) {
                if let Err(error) = result {
                    let delay = Backoff::DEFAULT.delay(batch.failures).as_secs_f64();
                    let text = error.to_string().replace('\0', "");
                    sqlx::query(POSTPONE).bind(batch.ids).bind(delay).bind(text).execute(&mut *tx).await?;
                    round = Round::Failed(error);
                } else {
                    published.extend(batch.ids);
                }
            }
            if !published.is_empty() {
                sqlx::query(DELETE).bind(published).execute(&mut *tx).await?;
                round = Round::Published;
            }
        }
        tx.commit().await?;
        Ok(round)
    }

    async fn publish(&self, batch: &Batch) -> Result<(), QueueError> {
        let confirmed = timeout(PUBLISH_TIMEOUT, self.publisher.publish(&batch.destination, &batch.messages)).await;
        confirmed.unwrap_or_else(|_| Err(QueueError::client("the broker did not confirm the publish in time")))
    }
}

/// The age of the oldest row when it was last queried.
struct Age {
    seconds: f64,
    measured_at: Instant,
}

/// Groups new rows by destination. A row that has failed is published alone, so that it cannot fail others again.
fn group(rows: Vec<PgRow>) -> Result<Vec<Batch>, sqlx::Error> {
    let mut batches = BTreeMap::new();
    for row in rows {
        let (id, destination): (i64, String) = (row.try_get("id")?, row.try_get("destination")?);
        let failures = row.try_get::<i32, _>("failures")?.unsigned_abs();
        let (names, values): (Vec<String>, Vec<Vec<u8>>) =
            (row.try_get("header_names")?, row.try_get("header_values")?);
        let batch = batches.entry((if failures > 0 { id } else { i64::MAX }, destination.clone()));
        let batch = batch.or_insert_with(|| Batch { destination, failures, ..Batch::default() });
        batch.ids.push(id);
        batch.messages.push(Message {
            id: row.try_get("message_id")?,
            key: row.try_get::<Option<Vec<u8>>, _>("key")?.map(Into::into),
            payload: row.try_get::<Vec<u8>, _>("payload")?.into(),
            headers: names.into_iter().zip(values.into_iter().map(Into::into)).collect(),
        });
    }
    Ok(batches.into_values().collect())
}

fn is_fatal(error: &sqlx::Error) -> bool {
    match error {
        // Class 42 covers missing tables, columns and privileges.
        sqlx::Error::Database(error) => error.code().is_some_and(|code| code.starts_with("42")),
        other => matches!(other, sqlx::Error::PoolClosed | sqlx::Error::ColumnDecode { .. }),
    }
}

impl<P> fmt::Debug for Relay<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").field("poll_interval", &self.poll_interval).finish_non_exhaustive()
    }
}
