//! The requests that wait for a slot of one shard, and the order in which they are served.

use std::collections::{BTreeMap, VecDeque};

use tokio::runtime::Id;

use super::priority::Priority;
use crate::clock::Instant;

/// Each priority always gets this many slots on each runtime, because a blocked runtime or an unpolled caller may hold
/// all the others.
const RESERVED_SLOTS: u16 = 8;
/// An operation that holds fewer slots than this goes ahead of the others, so that their batches cannot starve it.
const OPERATION_SLOTS: u16 = 8;
/// New calls get no slot while more large results than this wait on their runtime.
const MAX_LARGE_BACKLOG: usize = 1024;

/// There is one queue for each runtime and priority. Requests that wait their turn have one for each operation too.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueId {
    runtime: Id,
    pub(super) priority: Priority,
    operation: usize,
}

impl QueueId {
    /// `operation` is any number that tells the engine's operations apart.
    pub(super) fn new(runtime: Id, priority: Priority, operation: usize) -> Self {
        Self { runtime, priority, operation: if priority.waits_its_turn() { operation } else { 0 } }
    }

    fn key(self) -> (Priority, usize) {
        (self.priority, self.operation)
    }
}

/// There are so few runtimes that a linear search is fastest.
pub(super) struct Queues<T>(Vec<RuntimeQueues<T>>);

struct RuntimeQueues<T> {
    runtime: Id,
    queues: BTreeMap<(Priority, usize), Queue<T>>,
    /// The sums of the queues' `in_use`, by priority.
    in_use: [u16; Priority::COUNT],
}

struct Queue<T> {
    /// The waiters, with their times of arrival.
    waiters: VecDeque<(Instant, T)>,
    /// The slots that are held by requests from this queue.
    in_use: u16,
}

impl<T> Queues<T> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn push(&mut self, id: QueueId, arrived: Instant, waiter: T) {
        if self.runtime(id.runtime).is_none() {
            self.0.push(RuntimeQueues { runtime: id.runtime, queues: BTreeMap::new(), in_use: [0; Priority::COUNT] });
        }
        let runtime = self.runtime_mut(id.runtime).expect("it was just added");
        let queue = runtime.queues.entry(id.key()).or_insert_with(|| Queue { waiters: VecDeque::new(), in_use: 0 });
        queue.waiters.push_back((arrived, waiter));
    }

    /// Returns the first waiter of a queue, and when it arrived.
    pub(super) fn first(&self, id: QueueId) -> Option<&(Instant, T)> {
        self.runtime(id.runtime)?.queues.get(&id.key())?.waiters.front()
    }

    /// Removes the first waiter of a queue. If it `gets_slot`, that slot counts until [`on_end`](Self::on_end).
    pub(super) fn pop(&mut self, id: QueueId, gets_slot: bool) -> Option<(Instant, T)> {
        let runtime = self.runtime_mut(id.runtime)?;
        let queue = runtime.queues.get_mut(&id.key())?;
        queue.in_use += u16::from(gets_slot);
        runtime.in_use[id.priority as usize] += u16::from(gets_slot);
        queue.waiters.pop_front()
    }

    /// Notes that a request from the queue `id` has returned its slot.
    pub(super) fn on_end(&mut self, id: QueueId) {
        let Some(runtime) = self.runtime_mut(id.runtime) else { return };
        let Some(queue) = runtime.queues.get_mut(&id.key()) else { return };
        queue.in_use -= 1;
        runtime.in_use[id.priority as usize] -= 1;
    }

    /// Removes the queues that have no waiters and hold no slots.
    pub(super) fn remove_idle(&mut self) {
        for runtime in &mut self.0 {
            runtime.queues.retain(|_, queue| queue.in_use > 0 || !queue.waiters.is_empty());
        }
        self.0.retain(|runtime| !runtime.queues.is_empty());
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of waiters.
    pub(super) fn waiting(&self) -> usize {
        self.0.iter().flat_map(|runtime| runtime.queues.values()).map(|queue| queue.waiters.len()).sum()
    }

    /// Returns when the oldest waiter arrived.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.0.iter().filter_map(RuntimeQueues::oldest).min()
    }

    /// Returns when the oldest waiter on `runtime` arrived.
    pub(super) fn oldest_on(&self, runtime: Id) -> Option<Instant> {
        self.runtime(runtime)?.oldest()
    }

    /// Returns the queues that have waiters, in the order of service. Within a rank, the runtime that holds the fewest
    /// slots goes first, then the operations that lack their share, and then the request that has waited longest.
    pub(super) fn order(&self) -> impl Iterator<Item = QueueId> + use<T> {
        let mut order = Vec::new();
        for runtime in &self.0 {
            for (&(priority, operation), queue) in &runtime.queues {
                if let Some((arrived, _)) = queue.waiters.front() {
                    let has_share = queue.in_use >= OPERATION_SLOTS;
                    let place = (priority.rank(), runtime.in_use_at(priority.rank()), has_share, *arrived);
                    order.push((place, QueueId { runtime: runtime.runtime, priority, operation }));
                }
            }
        }
        order.sort_by_key(|(place, _)| *place);
        order.into_iter().map(|(_, id)| id)
    }

    /// Returns whether a queue may take a slot although the window is full.
    pub(super) fn has_reserved_slot(&self, id: QueueId) -> bool {
        self.runtime(id.runtime).is_none_or(|runtime| runtime.in_use[id.priority as usize] < RESERVED_SLOTS)
    }

    /// Returns whether a queue must wait for work that has begun on its runtime, even if it has a reserved slot.
    /// Waiting nested calls hold back only an operation that `has_follow_ups` itself, because any other adds nothing to
    /// them.
    pub(super) fn is_held_back(&self, id: QueueId, has_follow_ups: bool) -> bool {
        let Some(runtime) = self.runtime(id.runtime).filter(|_| id.priority.waits_its_turn()) else { return false };
        runtime.backlog(Priority::Owner) > 0
            || runtime.backlog(Priority::Large) > MAX_LARGE_BACKLOG
            || (has_follow_ups && runtime.backlog(Priority::Begun) > 0)
    }

    fn runtime(&self, id: Id) -> Option<&RuntimeQueues<T>> {
        self.0.iter().find(|runtime| runtime.runtime == id)
    }

    fn runtime_mut(&mut self, id: Id) -> Option<&mut RuntimeQueues<T>> {
        self.0.iter_mut().find(|runtime| runtime.runtime == id)
    }
}

impl<T> RuntimeQueues<T> {
    fn oldest(&self) -> Option<Instant> {
        self.queues.values().filter_map(|queue| queue.waiters.front()).map(|(arrived, _)| *arrived).min()
    }

    fn in_use_at(&self, rank: Priority) -> u16 {
        let priorities = Priority::ALL.into_iter().filter(|priority| priority.rank() == rank);
        priorities.map(|priority| self.in_use[priority as usize]).sum()
    }

    /// Returns the number of waiters with a `priority` that does not wait its turn.
    fn backlog(&self, priority: Priority) -> usize {
        self.queues.get(&(priority, 0)).map_or(0, |queue| queue.waiters.len())
    }
}
