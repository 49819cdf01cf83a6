//! Fetches a cluster's slot map, and decides which node to fetch it from.
//!
//! A node that is cut off from the cluster keeps serving an outdated map. Nodes are therefore queried in rotation for
//! as long as refreshes are needed, and a node that has just failed a request comes last.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::slots::Slots;
use crate::address::Address;
use crate::connection::Node;
use crate::error::{RedisCause, RequestError};

/// How long a failure lowers a node's rank. The rotation also restarts after this long without a refresh.
const HISTORY_TTL: Duration = Duration::from_secs(5);

/// `CLUSTER SLOTS` shares a connection with calls. If its reply is delayed by this long, that connection is replaced.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// How the store learned of a node, in order of preference. Primaries come first because they usually have a
/// connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Primary,
    Replica,
    Seed,
}

#[derive(Default)]
pub(super) struct Rotation(Mutex<HashMap<Option<Address>, History>>);

#[derive(Clone, Copy, Default)]
struct History {
    failed: Option<Instant>,
    queried: Option<Instant>,
}

/// The node with the lowest rank is queried first.
fn rank(source: Source, history: History, now: Instant) -> (bool, Option<Instant>, Source) {
    (is_recent(history.failed, now), history.queried, source)
}

fn is_recent(event: Option<Instant>, now: Instant) -> bool {
    event.is_some_and(|at| now.duration_since(at) < HISTORY_TTL)
}

impl Rotation {
    /// Records that `node` failed a request. Returns whether it was considered healthy until now.
    pub(super) fn record_failure(&self, node: &Node) -> bool {
        let now = Instant::now();
        !is_recent(self.histories().entry(node.address()).or_default().failed.replace(now), now)
    }

    /// Returns the first usable map. The next node is queried whenever one fails or `node_timeout` passes.
    pub(super) async fn fetch(
        &self,
        mut nodes: Vec<(Source, Arc<Node>)>,
        current: &Slots,
        node_timeout: Duration,
    ) -> Result<Slots, RequestError> {
        self.sort(&mut nodes);
        let mut nodes = nodes.iter();
        let mut pending = FuturesUnordered::new();
        let mut failure = None;
        let mut unreachable = BTreeSet::new();
        loop {
            if let Some((source, node)) = nodes.next() {
                self.histories().entry(node.address()).or_default().queried = Some(Instant::now());
                pending.push(async move { (node, fetch_from(node, *source, current).await) });
            }
            match timeout(node_timeout, pending.next()).await {
                Ok(Some((_, Ok(slots)))) => return Ok(slots),
                Ok(Some((node, Err(error @ RequestError::Unconnected(RedisCause::Connection(_)))))) => {
                    unreachable.insert(RedisCause::from(node.locate(error)).to_string());
                }
                Ok(Some((node, Err(error)))) => failure = Some(node.locate(error.into_unsent())),
                Ok(None) => break,
                Err(_) => {}
            }
        }
        // Prefer an error from a reachable node, which is more useful than the report that another node is down.
        Err(match failure {
            Some(failure) => failure,
            None if unreachable.is_empty() => RequestError::Unconnected(RedisCause::NoPrimary),
            None => RequestError::setup(unreachable.into_iter().collect::<Vec<_>>().join(", and ")),
        })
    }

    fn sort(&self, nodes: &mut [(Source, Arc<Node>)]) {
        let mut histories = self.histories();
        let now = Instant::now();
        if !histories.values().any(|history| is_recent(history.queried, now)) {
            histories.retain(|_, history| is_recent(history.failed, now));
        }
        nodes.sort_by_cached_key(|(source, node)| {
            rank(*source, histories.get(&node.address()).copied().unwrap_or_default(), now)
        });
    }

    fn histories(&self) -> MutexGuard<'_, HashMap<Option<Address>, History>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn fetch_from(node: &Node, source: Source, current: &Slots) -> Result<Slots, RequestError> {
    let slots = fetch_slots(node).await?;
    if slots.0.is_empty() {
        return Err(RequestError::setup("the cluster has no slots assigned"));
    }
    // A discovered address may since have been reused by another cluster, so its map must share a node with the current
    // map. Seeds are exempt, because they define which cluster the store uses.
    if source != Source::Seed && !current.0.is_empty() && !current.shares_node_with(&slots) {
        return Err(RequestError::setup("a node's address now belongs to another cluster"));
    }
    Ok(slots)
}

/// Returns the map as `node` sees it. This uses `CLUSTER SLOTS`, because the newer `CLUSTER SHARDS` is missing from
/// Redis 6.2 and some managed services.
pub(super) async fn fetch_slots(node: &Node) -> Result<Slots, RequestError> {
    let command = redis::cmd("CLUSTER").arg("SLOTS").take();
    let [reply] = node.query([command], QUERY_TIMEOUT).await.map_err(explain)?;
    Ok(Slots::parse(&reply.map_err(explain)?, node.address().as_ref()))
}

/// Describes a denied `CLUSTER SLOTS`. Envoy reports cluster mode even for a standalone server, which denies it.
fn explain(error: RequestError) -> RequestError {
    match error {
        RequestError::Code("ERR") => RequestError::setup(
            "CLUSTER SLOTS failed: the command is disabled or not supported; if the server is a proxy such as Envoy, \
             see docs/operating-redis.md",
        ),
        _ => error.with_command("CLUSTER SLOTS"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use proptest::{collection, option, sample};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        /// Because refreshes reach every healthy node in turn, the store finds the current map even if only one healthy
        /// node has it.
        #[test]
        fn successive_refreshes_reach_every_healthy_node_and_no_failing_one(
            nodes in collection::vec(
                (sample::select(vec![Source::Primary, Source::Replica, Source::Seed]), any::<bool>(), option::of(0..100_u64)),
                1..12,
            ),
        ) {
            let mut now = Instant::now();
            let history = |&(_, fails, queried): &(Source, bool, Option<u64>)| History {
                failed: fails.then_some(now),
                queried: queried.map(|millis| now + Duration::from_millis(millis)),
            };
            let mut histories: Vec<_> = nodes.iter().map(history).collect();
            let mut healthy: BTreeSet<_> = (0..nodes.len()).filter(|at| !nodes[*at].1).collect();
            while !healthy.is_empty() {
                now += Duration::from_millis(100);
                let first = (0..nodes.len()).min_by_key(|at| rank(nodes[*at].0, histories[*at], now)).unwrap();
                prop_assert!(healthy.remove(&first));
                histories[first].queried = Some(now);
            }
        }
    }
}
