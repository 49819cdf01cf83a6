//! The requests that wait for a slot of one shard, and the order in which they are served.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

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
    /// The queues that have waiters or hold slots.
    queues: BTreeMap<(Priority, usize), Queue<T>>,
    /// The queues that have waiters.
    lanes: BTreeMap<Lane, BTreeSet<Position>>,
    /// The sums of the queues' `in_use`, by priority.
    in_use: [u16; Priority::COUNT],
    /// The number of waiters in all queues.
    waiting: usize,
}

struct Queue<T> {
    /// The waiters, with their times of arrival.
    waiters: VecDeque<(Instant, T)>,
    /// The slots that are held by requests from this queue.
    in_use: u16,
    /// Whether the operation is known to make nested calls or lookups.
    has_follow_ups: bool,
}

/// Everything that decides whether a queue gets a slot. If the oldest queue of a lane has to wait, so do the others,
/// which is why a free slot costs the same however many operations wait for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    priority: Priority,
    has_share: bool,
    has_follow_ups: bool,
}

/// The place of a queue in its lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// When the queue's first waiter arrived.
    arrived: Instant,
    operation: usize,
}

impl<T> Queues<T> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn push(&mut self, id: QueueId, arrived: Instant, waiter: T) {
        if self.runtime(id.runtime).is_none() {
            self.0.push(RuntimeQueues::new(id.runtime));
        }
        self.update(id, |queue| queue.waiters.push_back((arrived, waiter)));
    }

    /// Returns the first waiter of a queue, and when it arrived.
    pub(super) fn first(&self, id: QueueId) -> Option<&(Instant, T)> {
        self.queue(id)?.waiters.front()
    }

    /// Removes the first waiter of a queue. If it `gets_slot`, that slot counts until [`on_end`](Self::on_end).
    pub(super) fn pop(&mut self, id: QueueId, gets_slot: bool) -> Option<(Instant, T)> {
        self.update(id, |queue| {
            queue.in_use += u16::from(gets_slot);
            queue.waiters.pop_front()
        })?
    }

    /// Notes that a request from the queue `id` has returned its slot.
    pub(super) fn on_end(&mut self, id: QueueId) {
        self.update(id, |queue| queue.in_use -= 1);
    }

    /// Notes that the operation of the queue `id` makes nested calls or lookups.
    pub(super) fn note_follow_ups(&mut self, id: QueueId) {
        if self.queue(id).is_some_and(|queue| !queue.has_follow_ups) {
            self.update(id, |queue| queue.has_follow_ups = true);
        }
    }

    /// Returns the number of waiters.
    pub(super) fn waiting(&self) -> usize {
        self.0.iter().map(|runtime| runtime.waiting).sum()
    }

    /// Returns when the oldest waiter arrived.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.0.iter().filter_map(RuntimeQueues::oldest).min()
    }

    /// Returns when the oldest waiter on `runtime` arrived.
    pub(super) fn oldest_on(&self, runtime: Id) -> Option<Instant> {
        self.runtime(runtime)?.oldest()
    }

    /// Returns the oldest queue of each lane, in the order of service.
    pub(super) fn order(&self) -> impl Iterator<Item = QueueId> + use<T> {
        self.sorted(1)
    }

    /// Returns all queues that have waiters, in the order of service.
    pub(super) fn all(&self) -> impl Iterator<Item = QueueId> + use<T> {
        self.sorted(usize::MAX)
    }

    /// Returns whether a queue may take a slot although the window is full.
    pub(super) fn has_reserved_slot(&self, id: QueueId) -> bool {
        self.runtime(id.runtime).is_none_or(|runtime| runtime.in_use[id.priority as usize] < RESERVED_SLOTS)
    }

    /// Returns whether a queue must wait for work that has begun on its runtime, even if it has a reserved slot.
    /// Waiting nested calls hold back only an operation that has follow-ups itself, because any other adds nothing to
    /// them.
    pub(super) fn is_held_back(&self, id: QueueId) -> bool {
        let Some(runtime) = self.runtime(id.runtime).filter(|_| id.priority.waits_its_turn()) else { return false };
        let has_follow_ups = self.queue(id).is_some_and(|queue| queue.has_follow_ups);
        runtime.backlog(Priority::Owner) > 0
            || runtime.backlog(Priority::Large) > MAX_LARGE_BACKLOG
            || (has_follow_ups && runtime.backlog(Priority::Begun) > 0)
    }

    /// Returns the oldest queues of each lane. Within a rank, the runtime that holds the fewest slots goes first, then
    /// the operations that lack their share, and then the request that has waited longest.
    fn sorted(&self, per_lane: usize) -> impl Iterator<Item = QueueId> + use<T> {
        let mut order = Vec::new();
        for runtime in &self.0 {
            for (&Lane { priority, has_share, .. }, positions) in &runtime.lanes {
                let in_use = runtime.in_use_at(priority.rank());
                for &Position { arrived, operation } in positions.iter().take(per_lane) {
                    let place = (priority.rank(), in_use, has_share, arrived);
                    order.push((place, QueueId { runtime: runtime.runtime, priority, operation }));
                }
            }
        }
        order.sort_by_key(|(place, _)| *place);
        order.into_iter().map(|(_, id)| id)
    }

    /// Changes a queue, and removes its runtime if that has no queue left.
    fn update<R>(&mut self, id: QueueId, change: impl FnOnce(&mut Queue<T>) -> R) -> Option<R> {
        let index = self.0.iter().position(|runtime| runtime.runtime == id.runtime)?;
        let result = self.0[index].update(id, change);
        if self.0[index].queues.is_empty() {
            self.0.remove(index);
        }
        Some(result)
    }

    fn queue(&self, id: QueueId) -> Option<&Queue<T>> {
        self.runtime(id.runtime)?.queues.get(&id.key())
    }

    fn runtime(&self, id: Id) -> Option<&RuntimeQueues<T>> {
        self.0.iter().find(|runtime| runtime.runtime == id)
    }
}

impl<T> RuntimeQueues<T> {
    fn new(runtime: Id) -> Self {
        Self { runtime, queues: BTreeMap::new(), lanes: BTreeMap::new(), in_use: [0; Priority::COUNT], waiting: 0 }
    }

    /// Changes a queue, and keeps the sums and the lanes up to date.
    fn update<R>(&mut self, id: QueueId, change: impl FnOnce(&mut Queue<T>) -> R) -> R {
        let queue = self.queues.entry(id.key()).or_insert_with(Queue::new);
        let old_place = queue.place(id);
        self.waiting -= queue.waiters.len();
        self.in_use[id.priority as usize] -= queue.in_use;

        let result = change(queue);

        let new_place = queue.place(id);
        self.waiting += queue.waiters.len();
        self.in_use[id.priority as usize] += queue.in_use;
        if queue.in_use == 0 && queue.waiters.is_empty() {
            self.queues.remove(&id.key());
        }
        if new_place != old_place {
            self.change_lanes(old_place, new_place);
        }
        result
    }

    fn change_lanes(&mut self, from: Option<(Lane, Position)>, to: Option<(Lane, Position)>) {
        if let Some((lane, position)) = to {
            self.lanes.entry(lane).or_default().insert(position);
        }
        if let Some((lane, position)) = from {
            let positions = self.lanes.get_mut(&lane).expect("a queue with waiters is in its lane");
            positions.remove(&position);
            if positions.is_empty() {
                self.lanes.remove(&lane);
            }
        }
    }

    fn oldest(&self) -> Option<Instant> {
        self.lanes.values().filter_map(BTreeSet::first).map(|position| position.arrived).min()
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

impl<T> Queue<T> {
    fn new() -> Self {
        Self { waiters: VecDeque::new(), in_use: 0, has_follow_ups: false }
    }

    /// Returns where the queue belongs, or `None` if it has no waiters.
    fn place(&self, id: QueueId) -> Option<(Lane, Position)> {
        let (arrived, _) = self.waiters.front()?;
        let has_share = self.in_use >= OPERATION_SLOTS;
        let lane = Lane { priority: id.priority, has_share, has_follow_ups: self.has_follow_ups };
        Some((lane, Position { arrived: *arrived, operation: id.operation }))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::runtime::{Builder, Handle};

    use super::*;

    #[test]
    fn a_dispatch_visits_as_many_queues_for_many_operations_as_for_one() {
        let runtimes: Vec<_> = (0..8).map(|_| Builder::new_current_thread().build().unwrap()).collect();
        let visits = |operations: usize| {
            let mut queues = Queues::new();
            for runtime in &runtimes {
                for operation in 0..operations {
                    queues.push(QueueId::new(runtime.handle().id(), Priority::New, operation), Instant::now(), ());
                }
            }
            queues.order().count()
        };
        assert_eq!([1, 20, 500].map(visits), [8, 8, 8]);
    }

    #[tokio::test]
    async fn a_queue_that_must_wait_hides_none_that_need_not() {
        let id = |priority, operation| QueueId::new(Handle::current().id(), priority, operation);
        let start = Instant::now();
        let mut queues = Queues::new();
        for operation in [1_u8, 2, 3, 4] {
            for _ in 0..=OPERATION_SLOTS {
                queues.push(id(Priority::New, operation.into()), start + Duration::from_secs(operation.into()), ());
            }
        }
        let order = |queues: &Queues<()>| queues.order().map(|id| id.operation).collect::<Vec<_>>();
        assert_eq!(order(&queues), [1]);

        for _ in 0..OPERATION_SLOTS {
            queues.pop(id(Priority::New, 1), true);
        }
        assert_eq!(order(&queues), [2, 1], "an operation that has its share goes last");

        queues.push(id(Priority::Begun, 0), start, ());
        queues.note_follow_ups(id(Priority::New, 2));
        assert_eq!(order(&queues), [0, 2, 3, 1]);
        assert_eq!([2, 3].map(|operation| queues.is_held_back(id(Priority::New, operation))), [true, false]);

        queues.on_end(id(Priority::New, 1));
        assert_eq!(order(&queues), [0, 1, 2]);
        assert_eq!((queues.waiting(), queues.oldest()), (29, Some(start)));
    }
}
