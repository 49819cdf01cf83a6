//! The requests that wait for a slot of one shard, and the order in which they are served.

use std::collections::{HashMap, VecDeque};

use tokio::runtime::Id;

use super::priority::Priority;
use crate::clock::Instant;

/// Each queue always gets this many slots, because a blocked runtime or an unpolled caller may hold all the others.
const RESERVED_SLOTS: u16 = 8;
/// New calls get no slot while more large results than this wait on their runtime.
const MAX_LARGE_BACKLOG: usize = 1024;

/// There is one queue for each priority and runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct QueueId {
    pub(super) priority: Priority,
    pub(super) runtime: Id,
}

pub(super) struct Queues<T>(HashMap<QueueId, Queue<T>>);

struct Queue<T> {
    /// The waiters, with their times of arrival.
    waiters: VecDeque<(Instant, T)>,
    /// The slots that are held by requests from this queue.
    in_use: u16,
}

impl<T> Queues<T> {
    pub(super) fn new() -> Self {
        Self(HashMap::new())
    }

    pub(super) fn push(&mut self, id: QueueId, arrived: Instant, waiter: T) {
        let queue = self.0.entry(id).or_insert_with(|| Queue { waiters: VecDeque::new(), in_use: 0 });
        queue.waiters.push_back((arrived, waiter));
    }

    /// Returns the first waiter of a queue, and when it arrived.
    pub(super) fn first(&self, id: QueueId) -> Option<&(Instant, T)> {
        self.0.get(&id)?.waiters.front()
    }

    /// Removes the first waiter of a queue. If it `gets_slot`, that slot counts until [`on_end`](Self::on_end).
    pub(super) fn pop(&mut self, id: QueueId, gets_slot: bool) -> Option<(Instant, T)> {
        let queue = self.0.get_mut(&id)?;
        queue.in_use += u16::from(gets_slot);
        queue.waiters.pop_front()
    }

    /// Notes that a request from the queue `id` has returned its slot.
    pub(super) fn on_end(&mut self, id: QueueId) {
        if let Some(queue) = self.0.get_mut(&id) {
            queue.in_use -= 1;
        }
    }

    /// Removes the queues that have no waiters and hold no slots.
    pub(super) fn remove_idle(&mut self) {
        self.0.retain(|_, queue| queue.in_use > 0 || !queue.waiters.is_empty());
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of waiters.
    pub(super) fn waiting(&self) -> usize {
        self.0.values().map(|queue| queue.waiters.len()).sum()
    }

    /// Returns when the oldest waiter in the `selected` queues arrived.
    pub(super) fn oldest(&self, selected: impl Fn(QueueId) -> bool) -> Option<Instant> {
        let queues = self.0.iter().filter(|(id, _)| selected(**id));
        queues.filter_map(|(_, queue)| queue.first_arrival()).min()
    }

    /// Returns the queues in the order of service. Within a rank, the runtime that holds the fewest slots goes first,
    /// and then the request that has waited longest.
    pub(super) fn order(&self) -> Vec<QueueId> {
        let mut order: Vec<_> = self.0.keys().copied().collect();
        order.sort_unstable_by_key(|id| (id.priority.rank(), self.held_by_peers(*id), self.0[id].first_arrival()));
        order
    }

    /// Returns how many slots the queues with the same rank and runtime as `id` hold.
    fn held_by_peers(&self, id: QueueId) -> u16 {
        let is_peer = |other: &QueueId| other.runtime == id.runtime && other.priority.rank() == id.priority.rank();
        self.0.iter().filter(|(other, _)| is_peer(other)).map(|(_, queue)| queue.in_use).sum()
    }

    /// Returns whether a queue may take a slot although the window is full.
    pub(super) fn has_reserved_slot(&self, id: QueueId) -> bool {
        self.0.get(&id).is_none_or(|queue| queue.in_use < RESERVED_SLOTS)
    }

    /// Returns whether a queue must wait for work that has begun on its runtime, even if it has a reserved slot.
    pub(super) fn is_held_back(&self, id: QueueId) -> bool {
        let backlog = |priority| self.0.get(&QueueId { priority, ..id }).map_or(0, |queue| queue.waiters.len());
        id.priority.waits_its_turn()
            && (backlog(Priority::Owner) > 0
                || backlog(Priority::Begun) > 0
                || backlog(Priority::Large) > MAX_LARGE_BACKLOG)
    }
}

impl<T> Queue<T> {
    fn first_arrival(&self) -> Option<Instant> {
        self.waiters.front().map(|(arrived, _)| *arrived)
    }
}
