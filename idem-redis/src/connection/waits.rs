//! Sends writes in batches that share one `WAIT` or `WAITAOF`.
//!
//! `WAIT` and `WAITAOF` block their connection, so if several were queued on it, their timeouts would add up. Each
//! durability level therefore has its own connection with one batch in flight, and the writes that arrive in the
//! meantime form the next batch.

mod fsync;

use std::collections::HashMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use idem_core::Durability;
use idem_core::metrics::CONNECTIONS;
use idem_core::metrics::facade::{Gauge, gauge};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Pipeline, Value};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use self::fsync::Disk;
use super::backoff::Backoff;
use super::connector::Connector;
use super::health::{Generation, Health, PATIENCE};
use crate::error::{RedisCause, RequestError};
use crate::info::Info;

/// How long after its timeout a wait may end. The server checks timeouts ten times per second by default.
const OVERSHOOT: Duration = Duration::from_millis(250);
/// An unused connection is closed after this time, before a firewall can drop it silently.
const IDLE: Duration = Duration::from_secs(60);

/// How the wait that followed a write ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Whatever the server had acknowledged before the write was queued has reached the requested durability level.
    Reached,
    TimedOut,
    /// The server cannot provide the durability level until its configuration changes.
    Unsupported(&'static str),
}

/// The reply to a write, and the outcome of its wait.
pub(crate) type Waited = Result<(Value, Wait), RequestError>;

/// The queue of each durability level. Dropping this closes the connections once their queues are empty.
#[derive(Default)]
pub(super) struct Waits(Mutex<HashMap<Durability, mpsc::UnboundedSender<Write>>>);

struct Write {
    command: Cmd,
    asking: bool,
    caller: oneshot::Sender<Waited>,
}

impl Waits {
    /// Queues `command` for the next batch of `level`.
    pub(super) fn send(
        &self,
        connector: &Connector,
        command: Cmd,
        asking: bool,
        level: Durability,
    ) -> impl Future<Output = Waited> + use<> {
        let (caller, reply) = oneshot::channel();
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let queue = queues.entry(level).or_insert_with(|| {
            let (queue, writes) = mpsc::unbounded_channel();
            tokio::spawn(serve(connector.clone(), level, writes));
            queue
        });
        // If the runtime is shutting down, this drops the write and `reply` fails.
        let _ = queue.send(Write { command, asking, caller });
        async { reply.await.unwrap_or_else(|_| Err(RequestError::unconnected_in_time())) }
    }
}

async fn serve(connector: Connector, level: Durability, mut writes: mpsc::UnboundedReceiver<Write>) {
    let mut open = None;
    let mut backoff = None;
    let mut batch = Vec::new();
    loop {
        match timeout(IDLE, writes.recv_many(&mut batch, usize::MAX)).await {
            Ok(0) => return,
            Ok(_) => batch.retain(|write| !write.caller.is_closed()),
            Err(_) => open = None,
        }
        if batch.is_empty() {
            continue;
        }
        let replies = send_batch(&connector, &mut open, &mut backoff, level, &mut batch).await;
        let replies = replies.unwrap_or_else(|error| vec![Err(error); batch.len()]);
        for (write, reply) in batch.drain(..).zip(replies) {
            let _ = write.caller.send(reply);
        }
    }
}

/// Sends `batch` and one wait. Leaves the connection in `open` only if it can be reused.
async fn send_batch(
    connector: &Connector,
    open: &mut Option<Open>,
    backoff: &mut Option<Backoff>,
    level: Durability,
    batch: &mut [Write],
) -> Result<Vec<Waited>, RequestError> {
    let mut connection = match open.take() {
        Some(connection) => connection,
        None => connect(connector, backoff).await?,
    };
    let mut pipeline = Pipeline::with_capacity(batch.len() + 1);
    for write in &mut *batch {
        if write.asking {
            pipeline.cmd("ASKING");
        }
        pipeline.add_command(write.command.take());
    }
    let (replies, wait) = tokio::select! {
        biased;
        answer = connection.send(pipeline, level) => answer?,
        () = abandoned(batch, level) => {
            return Err(RequestError::Unanswered(RedisCause::Connection(io::ErrorKind::TimedOut)));
        }
    };
    let mut replies = replies.into_iter();
    let reply_to = |write: &Write| {
        let reply = replies.nth(write.asking.into()).ok_or_else(RequestError::undeclared)?;
        // Return the write's own error first. The outcome of the wait is meaningless for a write that failed or was
        // redirected.
        Ok((reply.extract_error().map_err(|error| RequestError::sending(&error))?, wait.clone()?))
    };
    let outcomes: Vec<Waited> = batch.iter().map(reply_to).collect();
    for outcome in &outcomes {
        match outcome {
            Err(error) => connection.health.on_error(error),
            // A denied `WAIT`, `WAITAOF` or fsync check arrives as `Unsupported` rather than as an error. The login may
            // be outdated, so retire the connection as after any other denial.
            Ok((_, Wait::Unsupported(_))) => connection.health.give_up(),
            Ok(_) => {}
        }
    }
    *open = (wait.is_ok() && connection.health.works()).then_some(connection);
    Ok(outcomes)
}

async fn connect(connector: &Connector, backoff: &mut Option<Backoff>) -> Result<Open, RequestError> {
    backoff.as_ref().map_or(Ok(()), Backoff::check)?;
    let opened = connector.open(|client, info, _| Open::new(client, &info)).await;
    *backoff = opened.as_ref().err().map(|error| Backoff::after(error, backoff.as_ref()));
    opened
}

/// Completes once the reply is overdue and every caller has given up, which means that the connection is dead.
async fn abandoned(batch: &mut [Write], level: Durability) {
    sleep(level.timeout() + OVERSHOOT).await;
    for write in batch {
        write.caller.closed().await;
    }
}

fn wait_command(level: Durability, deadline: Instant) -> Cmd {
    // A timeout of 0 would wait forever.
    let millis =
        u64::try_from(deadline.saturating_duration_since(Instant::now()).as_millis()).unwrap_or(u64::MAX).max(1);
    match level {
        Durability::Replicated { replicas, .. } => redis::cmd("WAIT").arg(replicas).arg(millis).take(),
        Durability::Fsynced { .. } => redis::cmd("WAITAOF").arg(1).arg(0).arg(millis).take(),
        _ => redis::cmd("WAIT").arg(0).arg(millis).take(),
    }
}

/// Parses the reply to `WAIT` or `WAITAOF`. The server reports a timeout not as an error, but as fewer acknowledgements
/// than were requested.
fn read_wait(reply: Value, level: Durability) -> Result<Wait, RequestError> {
    let is_reached = match (reply.extract_error(), level) {
        (Ok(Value::Int(count)), Durability::Replicated { replicas, .. }) => count >= replicas.into(),
        (Ok(Value::Array(counts)), Durability::Fsynced { .. }) => counts.first() == Some(&Value::Int(1)),
        (Ok(_), Durability::Acknowledged) => true,
        (Ok(_), _) => return Err(RequestError::undeclared()),
        (Err(error), _) => {
            let says = |text| error.detail().is_some_and(|detail| detail.contains(text));
            return Ok(Wait::Unsupported(match level {
                _ if error.code() == Some("NOPERM") => {
                    "the Redis user needs +wait for Replicated, and +waitaof for Fsynced"
                }
                _ if says("appendonly") => {
                    "Durability::Fsynced needs an AOF; run `CONFIG SET appendonly yes` before you change the config file"
                }
                Durability::Fsynced { .. } if says("unknown command") => {
                    "Durability::Fsynced needs the WAITAOF command of Redis 7.2 or Valkey"
                }
                _ if says("unknown command") => "Durability::Replicated needs the WAIT command, which is disabled",
                _ => return Err(RequestError::sending(&error)),
            }));
        }
    };
    Ok(if is_reached { Wait::Reached } else { Wait::TimedOut })
}

/// The replies to a batch, and the outcome of its wait.
type Answer = (Vec<Value>, Result<Wait, RequestError>);

/// A connection that counts toward `idem_connections`.
struct Open {
    client: MultiplexedConnection,
    /// Has a `Generation` of its own, so that retiring this connection after a denied wait does not also retire the
    /// connections of ordinary calls.
    health: Health,
    gauge: Gauge,
    has_sound_waitaof: bool,
    /// Whether `appendfsync` was `always` when it was last read.
    syncs_always: bool,
}

impl Open {
    fn new(client: MultiplexedConnection, info: &Info) -> Self {
        let gauge = gauge(CONNECTIONS, &[]);
        gauge.increment(1.0);
        let health = Health::new(Generation::default(), PATIENCE);
        Self { client, health, gauge, has_sound_waitaof: info.has_sound_waitaof(), syncs_always: false }
    }

    async fn send(&mut self, writes: Pipeline, level: Durability) -> Result<Answer, RequestError> {
        let deadline = Instant::now() + level.timeout();
        if self.has_sound_waitaof || !matches!(level, Durability::Fsynced { .. }) {
            return self.send_and_wait(writes, level, deadline).await;
        }
        if !self.syncs_always {
            self.syncs_always =
                fsync::is_always(self.query(redis::pipe().add_command(fsync::policy_command())).await?.pop());
        }
        if self.syncs_always {
            let answer = self.send_and_wait(writes.clone(), level, deadline).await?;
            if self.syncs_always {
                return Ok(answer);
            }
        }
        self.send_and_observe(writes, level, deadline).await
    }

    /// Accepts the reply to `WAITAOF` only with the evidence that [`fsync`] describes. May repeat `writes`.
    async fn send_and_observe(
        &mut self,
        writes: Pipeline,
        level: Durability,
        deadline: Instant,
    ) -> Result<Answer, RequestError> {
        loop {
            let before = if level.timeout() < fsync::MIN_TIMEOUT {
                Disk::Hidden
            } else {
                fsync::outlast_interval(&mut self.client, deadline).await?
            };
            // Send the writes even without evidence of an fsync, because the replies can reveal a redirect or a more
            // specific error.
            let (replies, wait) = self.send_and_wait(writes.clone(), level, deadline).await?;
            if !matches!(wait, Ok(Wait::Reached)) {
                return Ok((replies, wait));
            }
            let wait = match (before, fsync::until_idle(&mut self.client, deadline).await?) {
                (Disk::Hidden, _) | (_, Disk::Hidden) => Wait::Unsupported(fsync::NO_EVIDENCE),
                (Disk::TimedOut, _) | (_, Disk::TimedOut) => Wait::TimedOut,
                (Disk::Idle { rewrites: old, .. }, Disk::Idle { rewrites: new, .. }) if old == new => Wait::Reached,
                // An AOF rewrite has started in the meantime. It begins with an fsync that `INFO` does not count as
                // pending, so `Idle` proves nothing. Try again.
                _ => continue,
            };
            return Ok((replies, Ok(wait)));
        }
    }

    async fn send_and_wait(
        &mut self,
        mut pipeline: Pipeline,
        level: Durability,
        deadline: Instant,
    ) -> Result<Answer, RequestError> {
        pipeline.add_command(wait_command(level, deadline));
        // `appendfsync` can change at any time, so it is read with each wait that relies on it.
        if self.syncs_always {
            pipeline.add_command(fsync::policy_command());
        }
        let mut replies = self.query(&pipeline).await?;
        self.syncs_always = self.syncs_always && fsync::is_always(replies.pop());
        let wait = read_wait(replies.pop().ok_or_else(RequestError::undeclared)?, level);
        Ok((replies, wait))
    }

    async fn query(&mut self, pipeline: &Pipeline) -> Result<Vec<Value>, RequestError> {
        self.client
            .send_packed_commands(pipeline, 0, pipeline.len())
            .await
            .map_err(|error| RequestError::sending(&error))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.gauge.decrement(1.0);
    }
}
