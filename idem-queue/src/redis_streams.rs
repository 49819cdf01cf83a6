//! The Redis Streams adapter.

mod entry;
pub(crate) mod publisher;
mod reconnect;

use std::collections::HashSet;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, mem};

use redis::aio::ConnectionLike;
use redis::{Cmd, FromRedisValue, Script, ToRedisArgs, Value, cmd};
use tokio::time::{Instant, sleep};

use crate::disposition::Reason;
use crate::error::{QueueError, require};
use crate::source::{Delivery, Source};
use entry::Entry;
use reconnect::with_retries;

static SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("redis_streams/group.lua")));

const CLAIM_INTERVAL: Duration = Duration::from_millis(100);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
const FIRST_CURSOR: &str = "-";

/// Consumes a Redis stream as a member of a consumer group.
///
/// An entry's `payload`, `idem-id` and `idem-key` fields become the message's payload, id and key, and its other fields
/// become headers. Dead letters go to the stream `<stream>:<group>:dead`. On Redis Cluster, the stream's name needs a
/// hash tag.
///
/// The adapter sends no blocking commands, so the connection can be shared. It retries connection errors for 30
/// seconds, which lets a `ConnectionManager` or `ClusterConnection` reconnect.
pub struct RedisStreams<C> {
    connection: C,
    stream: String,
    group: String,
    consumer: String,
    visibility: Duration,
    polling: tokio::sync::Mutex<Polling>,
    in_flight: Arc<Mutex<HashSet<String>>>,
    /// Entries to acknowledge in one command with the next `receive`, `extend` or `close`.
    acks: Mutex<Vec<String>>,
}

struct Polling {
    cursor: String,
    next_claim: Instant,
    /// Claims alternate with reads, so that neither retries nor new entries starve.
    has_just_claimed: bool,
    interval: Duration,
}

/// An entry that is being handled.
pub struct Receipt {
    entry: Entry,
    requested_at: Instant,
    in_flight: Arc<Mutex<HashSet<String>>>,
}

impl Drop for Receipt {
    fn drop(&mut self) {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.entry.id);
    }
}

impl<C: ConnectionLike + Clone + Send + Sync> RedisStreams<C> {
    /// Creates the stream and the group if they don't exist. A new group starts at the beginning of the stream.
    pub async fn new(connection: C, stream: &str, group: &str) -> Result<Self, QueueError> {
        require(!stream.is_empty() && !group.is_empty(), "the stream and group names must not be empty")?;
        let source = Self {
            connection,
            stream: stream.to_owned(),
            group: group.to_owned(),
            consumer: format!("idem-{:016x}", rand::random::<u64>()),
            visibility: Duration::from_secs(30),
            polling: tokio::sync::Mutex::new(Polling {
                cursor: FIRST_CURSOR.to_owned(),
                next_claim: Instant::now(),
                has_just_claimed: false,
                interval: MIN_POLL_INTERVAL,
            }),
            in_flight: Arc::default(),
            acks: Mutex::default(),
        };
        source.script::<()>("create", None::<&str>).await?;
        Ok(source)
    }

    /// Sets how long a crashed consumer's entries stay hidden from the rest of the group, from 100 ms to 24 hours.
    ///
    /// The default is 30 seconds. Use the same value throughout the group, and make it at least as long as the lease.
    /// It does not limit how long a handler can run.
    #[must_use]
    pub fn visibility_timeout(mut self, timeout: Duration) -> Self {
        self.visibility = timeout;
        self
    }

    /// Moves up to `limit` of the current dead letters back to the stream, and returns how many it moved.
    ///
    /// Every group on the stream receives them again. Cancellation can duplicate a message but cannot lose one.
    pub async fn redrive(&self, limit: usize) -> Result<usize, QueueError> {
        let dead = self.key("dead");
        let count = limit.min(self.query(cmd("XLEN").arg(&dead)).await?);
        for moved in 0..count {
            let oldest = self.query(cmd("XRANGE").arg((&dead, "-", "+", "COUNT", 1))).await?;
            let Some(entry) = Entry::parse_list(oldest)?.pop() else { return Ok(moved) };
            self.query::<()>(&entry.copy_to(&self.stream)).await?;
            self.query::<()>(cmd("XDEL").arg((&dead, &entry.id))).await?;
        }
        Ok(count)
    }

    fn key(&self, suffix: &str) -> String {
        format!("{}:{}:{suffix}", self.stream, self.group)
    }

    async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, QueueError> {
        with_retries(|| async { command.query_async(&mut self.connection.clone()).await }).await
    }

    async fn script<T: FromRedisValue>(&self, action: &str, arguments: impl ToRedisArgs) -> Result<T, QueueError> {
        let mut call = SCRIPT.key(&self.stream);
        call.key(self.key("retries"));
        call.arg((action, &self.group, &self.consumer, self.visibility.as_millis().to_string())).arg(arguments);
        Box::pin(with_retries(|| async { call.invoke_async(&mut self.connection.clone()).await })).await
    }

    async fn flush_acks(&self) -> Result<(), QueueError> {
        let ids = mem::take(&mut *self.acks.lock().unwrap_or_else(PoisonError::into_inner));
        if ids.is_empty() {
            return Ok(());
        }
        self.query(cmd("XACK").arg((&self.stream, &self.group, ids))).await
    }

    /// Takes over retries that are due and the entries of crashed consumers.
    async fn claim(&self, polling: &mut Polling, max: usize) -> Result<Vec<Entry>, QueueError> {
        let (cursor, entries, trimmed): (String, Value, u64) = self.script("claim", (&polling.cursor, max)).await?;
        if trimmed > 0 {
            tracing::error!(
                queue = self.stream,
                trimmed,
                "entries were deleted from the stream before they were acknowledged"
            );
        }
        if cursor == FIRST_CURSOR {
            polling.next_claim = Instant::now() + CLAIM_INTERVAL;
        }
        polling.cursor = cursor;
        Entry::parse_list(entries)
    }

    async fn read(&self, polling: &mut Polling, max: usize) -> Result<Vec<Entry>, QueueError> {
        let arguments = ("GROUP", &self.group, &self.consumer, "COUNT", max, "STREAMS", &self.stream, ">");
        let entries = Entry::parse_read(self.query(cmd("XREADGROUP").arg(arguments)).await?)?;
        if !entries.is_empty() {
            polling.interval = MIN_POLL_INTERVAL;
        } else if polling.cursor == FIRST_CURSOR {
            sleep(polling.interval).await;
            polling.interval = (polling.interval * 2).min(MAX_POLL_INTERVAL);
        }
        Ok(entries)
    }
}

impl<C: ConnectionLike + Clone + Send + Sync> Source for RedisStreams<C> {
    type Receipt = Receipt;

    fn name(&self) -> &str {
        &self.stream
    }

    async fn start(&mut self, _concurrency: u16) -> Result<(), QueueError> {
        let allowed = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
        require(allowed.contains(&self.visibility), "`visibility_timeout` must be between 100 ms and 24 hours")
    }

    async fn receive(&self, max: usize) -> Result<Vec<Delivery<Receipt>>, QueueError> {
        // Redis treats a count of zero as unlimited.
        require(max > 0, "`receive` requires a maximum of at least 1")?;
        let mut polling = self.polling.lock().await;
        let requested_at = Instant::now();
        let should_claim = !polling.has_just_claimed && polling.next_claim <= requested_at;
        polling.has_just_claimed = should_claim;
        let fetch = async {
            if should_claim { self.claim(&mut polling, max).await } else { self.read(&mut polling, max).await }
        };
        let ((), entries) = tokio::try_join!(biased; self.flush_acks(), fetch)?;
        // After a stall, a claim can return entries that this consumer is still handling.
        let is_new =
            |entry: &Entry| self.in_flight.lock().unwrap_or_else(PoisonError::into_inner).insert(entry.id.clone());
        let deliveries = entries.into_iter().filter(is_new).map(|entry| {
            let (message, history) = (entry.message(), entry.history.unwrap_or_default());
            Delivery::new(message, history, Receipt { entry, requested_at, in_flight: Arc::clone(&self.in_flight) })
        });
        Ok(deliveries.collect())
    }

    async fn ack(&self, delivery: &Delivery<Receipt>) -> Result<(), QueueError> {
        let Receipt { entry, requested_at, .. } = &delivery.receipt;
        // Such an entry has no stored history to delete, and is far from being redelivered.
        if entry.history.is_none() && requested_at.elapsed() < self.visibility / 3 {
            self.acks.lock().unwrap_or_else(PoisonError::into_inner).push(entry.id.clone());
            Ok(())
        } else {
            self.script("ack", &entry.id).await
        }
    }

    async fn retry(&self, delivery: &Delivery<Receipt>, delay: Duration) -> Result<(), QueueError> {
        let arguments = (&delivery.receipt.entry.id, delay.as_millis().to_string(), delivery.history.to_string());
        self.script("retry", arguments).await
    }

    async fn dead_letter(&self, delivery: &Delivery<Receipt>, reason: &Reason) -> Result<(), QueueError> {
        self.query(delivery.receipt.entry.copy_to(&self.key("dead")).arg(reason.headers())).await
    }

    fn extend_interval(&self) -> Option<Duration> {
        Some(self.visibility / 3)
    }

    async fn extend(&self, delivery: &Delivery<Receipt>) -> Result<(), QueueError> {
        self.flush_acks().await?;
        self.script("extend", &delivery.receipt.entry.id).await
    }

    async fn close(&mut self) -> Result<(), QueueError> {
        self.flush_acks().await?;
        self.script("leave", None::<&str>).await
    }
}

impl<C> fmt::Debug for RedisStreams<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisStreams").field("stream", &self.stream).field("group", &self.group).finish_non_exhaustive()
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receipt").field("id", &self.entry.id).finish_non_exhaustive()
    }
}
