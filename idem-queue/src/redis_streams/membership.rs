//! Joins the consumer group, at startup and after each interruption.

use redis::aio::ConnectionLike;
use tokio::time::{Duration, Instant};

use super::entry::{Lane, Position, position};
use super::group::Group;
use super::reconnect::Failure;
use crate::error::{QueueError, require};

const LOST: &str = "NOGROUP: the stream and its consumer group were lost; restart the consumer to create them";
/// The longest time after an interruption for which this consumer does not take over other consumers' idle entries. It
/// exceeds the time that a live consumer needs to notice a dead connection and replace it.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// What a consumer knows about its group's past.
pub(super) struct Membership {
    /// Where the group starts if it does not exist at startup, or empty if it must exist.
    start: String,
    /// The link's count of interruptions when the group was last known to exist.
    joined_at: Option<u64>,
    /// The last entry whose delivery Redis may have forgotten in a restart or failover.
    horizon: Option<Position>,
    last_reply: Instant,
    /// When Redis became available after its start or a long interruption.
    available_since: Option<Instant>,
}

impl Membership {
    pub(super) fn new(start: &str) -> Result<Self, QueueError> {
        let is_valid = start == "$" || start.parse::<u64>().is_ok() || position(start).is_some();
        require(is_valid, "a group starts at `0`, at `$` or after an entry id")?;
        Ok(Self { start: start.to_owned(), ..Self::existing() })
    }

    pub(super) fn existing() -> Self {
        Self { start: String::new(), joined_at: None, horizon: None, last_reply: Instant::now(), available_since: None }
    }

    pub(super) fn is_joined<C>(&self, group: &Group<C>) -> bool {
        self.joined_at == Some(group.link.interruptions())
    }

    /// Checks that the group exists, and creates it if it is new or was lost together with its stream.
    pub(super) async fn join<C: ConnectionLike + Clone + Send + Sync>(
        &mut self,
        group: &Group<C>,
    ) -> Result<(), Failure> {
        let interruptions = group.link.interruptions();
        let is_first_join = self.joined_at.is_none();
        // Choose where to create the group if it is missing. After the first join, use `0`, because all the entries of
        // a stream that was lost and created again are new to the group. A source that cannot reconnect passes an empty
        // string instead, which forbids creating the group.
        let start = if is_first_join {
            &self.start
        } else if group.link.reconnects() {
            "0"
        } else {
            ""
        };
        let (state, newest, uptime): (String, String, Option<u64>) = group.script(Lane::Shared, "join", start).await?;
        match &*state {
            "deleted" => return Err(deleted(group).into()),
            "missing" => return Err(QueueError::client(LOST).into()),
            "created" if !is_first_join => {
                tracing::warn!(queue = group.stream, "the consumer group and its entries are gone; created it again");
            }
            _ => {}
        }
        // `newest` is empty if the ACL denies `XREVRANGE`. After an interruption, any entry may then have been
        // delivered before, so the horizon is set to the maximum.
        group.observe_id(&newest);
        if interruptions > 0 {
            self.horizon = position(&newest).or(Some((u64::MAX, 0)));
        }
        // Only a restart or a long interruption suspends takeovers. Live consumers keep their entries through a short
        // one, and frequent connection resets must not prevent takeovers indefinitely.
        let started = uptime.and_then(|seconds| Instant::now().checked_sub(Duration::from_secs(seconds)));
        let was_down = interruptions > 0 && self.last_reply.elapsed() > group.visibility / 6;
        self.available_since = if was_down { Some(Instant::now()) } else { self.available_since.max(started) };
        self.joined_at = Some(interruptions);
        Ok(())
    }

    pub(super) fn observe_reply(&mut self) {
        self.last_reply = Instant::now();
    }

    /// Returns whether an idle entry proves that its consumer has crashed. Redis counts its own downtime as idle time,
    /// so live consumers first get time to reconnect and settle their entries.
    pub(super) fn trusts_idle_times(&self, visibility: Duration) -> bool {
        self.available_since.is_none_or(|since| since.elapsed() >= visibility.min(MAX_WAIT))
    }

    /// Returns whether Redis would remember an earlier delivery of this entry.
    pub(super) fn remembers(&self, id: &str) -> bool {
        self.horizon.is_none() || position(id) > self.horizon
    }
}

fn deleted<C>(Group { stream, name, .. }: &Group<C>) -> QueueError {
    QueueError::client(format!(
        "NOGROUP: the consumer group was deleted, and its stream has entries that may have been handled. To continue, \
         run `XGROUP CREATE {stream:?} {name:?} <id>` with `$` to skip every entry, `0` to handle them all again, or \
         the id of the last entry to skip"
    ))
}
