//! Holds a call that must not repeat until the replicas have its claim, so that a failover cannot lose it.
//!
//! The call waits in short steps, each of which goes to the key's current primary, for as many replicas as
//! [`Replicas`] names for that server.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use idem_core::Durability;
use idem_core::protocol::{Confirm, ConfirmReply};
use idem_core::record::Record;
use idem_core::timing::REPLICA_WAIT;
use redis::{Cmd, Value};
use tokio::time::{sleep, timeout};

use crate::connection::{Connection, Node, Purpose, WaitOutcome, WaitResult};
use crate::error::{RedisCause, RequestError};
use crate::info::{self, Info};
use crate::keyspace::Keyspace;
use crate::ready::{SCRATCH_TTL, scratch_key};
use crate::replicas::{Change, Replicas, STEP};
use crate::scripts::Touch;
use crate::topology::{Route, Topology};

/// The pause between two steps, because a step that fails can end at once.
const PAUSE: Duration = Duration::from_millis(20);

/// The confirmation of one claim.
pub(crate) struct ReplicaWait<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) key: &'a str,
    pub(crate) request: &'a Confirm,
}

/// The server that a step goes to.
struct Target {
    node: Arc<Node>,
    connection: Connection,
    /// Whether the key's slot is migrating to this server.
    asking: bool,
}

impl ReplicaWait<'_> {
    /// Waits for up to `limit` for the awaited replicas. After that, it is enough that the primary has the claim.
    pub(crate) async fn run(&self, limit: Duration) -> Result<ConfirmReply, RequestError> {
        let waiting = async {
            // The first retry is immediate, because the server may only have closed an idle connection.
            let mut pause = None;
            loop {
                // An error may be the first sign of a failover, so it does not end the wait.
                if let Ok(Some(reply)) = self.on_owner(|target| self.step(target)).await {
                    return reply;
                }
                if let Some(pause) = pause.replace(PAUSE) {
                    sleep(pause).await;
                }
            }
        };
        match timeout(limit, waiting).await {
            Ok(reply) => Ok(reply),
            Err(_) => self.on_owner(|target| self.read(target)).await,
        }
    }

    /// Runs `request` on the owner of the key. A redirect runs it again, because the next server has other replicas.
    async fn on_owner<T, F>(&self, request: impl Fn(Target) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let mut route = self.topology.route(self.key, Purpose::Calls).await?;
        let send = |to: &Route<'_>, asking| {
            request(Target { node: Arc::clone(&to.node), connection: to.connection.clone(), asking })
        };
        match send(&route, false).await {
            Err(error) if error.may_be_failover() => Box::pin(route.follow(error, send)).await,
            reply => reply,
        }
    }

    /// Waits once. Returns `None` if too few replicas have acknowledged the claim.
    async fn step(&self, target: Target) -> Result<Option<ConfirmReply>, RequestError> {
        let replicas = target.connection.replicas();
        let responsive = if replicas.may_lack_any() { look(&target.connection).await } else { 0 };
        let count = if replicas.take_trial(responsive, Instant::now()) { responsive } else { replicas.awaited() };
        if count == 0 {
            return self.read(target).await.map(Some);
        }
        let (is_touched, outcome) = match self.touch(&target, count).await {
            // A proxy can reject `WAIT` in words of its own. However, a primary that is demoted during a wait also
            // replies with an unrecognized error, so only a whole stall of them ends the waiting.
            Err(RequestError::Code("ERR") | RequestError::Ambiguous(RedisCause::UndeclaredReply)) => {
                (true, WaitOutcome::TimedOut { replicas: 0 })
            }
            Err(error @ RequestError::Code(_)) if error.may_be_failover() => {
                self.topology.suspect_failover(&target.node, &target.connection);
                return Err(error);
            }
            touched => touched?,
        };
        if !is_touched {
            // The connection for waits may have reached a new primary, unlike the one for calls.
            target.connection.retire();
            return Ok(Some(ConfirmReply::Changed));
        }
        if let WaitOutcome::TimedOut { .. } = outcome {
            self.topology.suspect_failover(&target.node, &target.connection);
        }
        if let Some(since) = target.note(count, outcome) {
            self.spawn_watcher(&target, since);
        }
        Ok((outcome == WaitOutcome::Reached).then_some(ConfirmReply::Durable))
    }

    /// Touches the claim and waits for `count` replicas. Returns whether the server has the claim, and how the wait ended.
    async fn touch(&self, target: &Target, count: u8) -> Result<(bool, WaitOutcome), RequestError> {
        let touch = Touch::new(self.key, self.request).ok_or_else(RequestError::unexpected_reply)?;
        Touch::parse(match target.send_and_wait(touch.by_digest(), count).await {
            Err(RequestError::Code("NOSCRIPT")) => target.send_and_wait(touch.by_source(), count).await,
            sent => sent,
        })
    }

    /// Checks that the primary has the claim, which may have gone to its predecessor.
    async fn read(&self, Target { connection, asking, .. }: Target) -> Result<ConfirmReply, RequestError> {
        // A demoted primary still has the claims that its successor lacks. In a cluster, it redirects the request.
        if connection.info().is_replica() && !self.topology.is_cluster() {
            return Err(RequestError::Code("READONLY"));
        }
        let command = redis::cmd("GET").arg(self.key).take();
        let reply = if asking { connection.send_asking(command).await } else { connection.send(command).await };
        let is_stored = match reply {
            Ok(Value::BulkString(raw)) => {
                Record::from_bytes(&raw.into()).is_ok_and(|record| self.request.matches(&record))
            }
            Ok(_) | Err(RequestError::Code("WRONGTYPE")) => false,
            Err(error) => return Err(error),
        };
        Ok(if is_stored { ConfirmReply::Durable } else { ConfirmReply::Changed })
    }

    fn spawn_watcher(&self, Target { node, connection, .. }: &Target, since: Instant) {
        if self.topology.owns(node, self.key)
            && let Ok(key) = scratch_key(self.topology, self.keyspace, node)
        {
            tokio::spawn(watch(Arc::downgrade(node), Arc::clone(connection.replicas()), key, since));
        }
    }
}

impl Target {
    fn send_and_wait(&self, write: Cmd, count: u8) -> impl Future<Output = WaitResult> + use<> {
        let level = Durability::Replicated { replicas: count, timeout: STEP };
        self.node.send_and_wait(&self.connection, write, self.asking, level)
    }

    /// Records the `outcome` of a wait for `count` replicas. If it begins a stall, returns the time of that.
    fn note(&self, count: u8, outcome: WaitOutcome) -> Option<Instant> {
        let replicas = self.connection.replicas();
        let acknowledgements = match outcome {
            WaitOutcome::Reached => count,
            WaitOutcome::TimedOut { replicas } => replicas,
            WaitOutcome::Unsupported(_) => {
                if replicas.on_refusal(Instant::now()) {
                    tracing::warn!(
                        "Redis {} rejects WAIT, so a failover can run a call again although it must not repeat; grant \
                         the Redis user +wait",
                        self.node.endpoint().location()
                    );
                }
                return None;
            }
        };
        match replicas.on_reply(acknowledgements, Instant::now()) {
            Change::Stalled(since) => return Some(since),
            Change::GaveUp => tracing::warn!(
                "a replica of Redis {} is down or slow, so calls that must not repeat continue without it until it is \
                 back; a failover to that replica can run them again",
                self.node.endpoint().location()
            ),
            Change::Nothing => {}
        }
        None
    }
}

/// Reads the server's replicas, and returns how many of them are responsive.
async fn look(connection: &Connection) -> u8 {
    let replies = connection.send_all(["replication", "stats"].into_iter().map(info::command)).await;
    let info = Info(replies.into_iter().flatten().map(info::text).collect());
    connection.replicas().observe(&info, Instant::now())
}

/// Keeps waiting for the `replicas` until their stall ends, with writes to the scratch `key`.
///
/// Every caller may give up before then. Without this task, their retries would begin a new stall each time, and never
/// get past a replica that is down. It ends early if the server fails or is replaced.
async fn watch(node: Weak<Node>, replicas: Arc<Replicas>, key: String, mut since: Instant) -> Option<()> {
    loop {
        sleep(PAUSE).await;
        let node = node.upgrade()?;
        let connection = node.connection(Purpose::Calls).await.ok()?;
        if !Arc::ptr_eq(connection.replicas(), &replicas) {
            return None;
        }
        if !replicas.is_stalled_since(since) {
            // A replica must be seen to be gone, so that the periodic check can tell that it has returned.
            look(&connection).await;
            return None;
        }
        let target = Target { node, connection, asking: false };
        let write = redis::cmd("SET").arg(&key).arg("").arg("PX").arg(SCRATCH_TTL).take();
        let count = replicas.awaited();
        let (_, outcome) = timeout(REPLICA_WAIT, target.send_and_wait(write, count)).await.ok()?.ok()?;
        since = target.note(count, outcome).unwrap_or(since);
    }
}
