//! The requests that wait for a slot of one shard, and the order in which they are served.

use std::collections::VecDeque;

use tokio::runtime::Id;

use super::priority::Priority;
use crate::clock::Instant;

/// Each queue always gets this many slots, because a blocked runtime or an unpolled caller may hold all the others.
const RESERVED_SLOTS: u16 = 8;
/// New calls get no slot while more large results than this wait on their runtime.
const MAX_LARGE_BACKLOG: usize = 1024;

/// There is one queue for each priority and runtime.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueId {
    pub(super) priority: Priority,
    pub(super) runtime: Id,
}

/// There are so few runtimes that a linear search is fastest.
pub(super) struct Queues<T>(Vec<RuntimeQueues<T>>);

struct RuntimeQueues<T> {
    runtime: Id,
    /// The waiters with their times of arrival, by priority.
    waiters: [VecDeque<(Instant, T)>; Priority::COUNT],
    /// The slots that are held by requests from these queues, by priority.
    in_use: [u16; Priority::COUNT],
}

impl<T> Queues<T> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn push(&mut self, id: QueueId, arrived: Instant, waiter: T) {
        if self.of(id.runtime).is_none() {
            self.0.push(RuntimeQueues { runtime: id.runtime, waiters: Default::default(), in_use: Default::default() });
        }
        let queues = self.of_mut(id.runtime).expect("they were just added");
        queues.waiters[id.priority as usize].push_back((arrived, waiter));
    }

    /// Returns the first waiter of a queue, and when it arrived.
    pub(super) fn first(&self, id: QueueId) -> Option<&(Instant, T)> {
        self.of(id.runtime)?.waiters[id.priority as usize].front()
    }

    /// Removes the first waiter of a queue. If it `gets_slot`, that slot counts until [`on_end`](Self::on_end).
    pub(super) fn pop(&mut self, id: QueueId, gets_slot: bool) -> Option<(Instant, T)> {
        let queues = self.of_mut(id.runtime)?;
        queues.in_use[id.priority as usize] += u16::from(gets_slot);
        queues.waiters[id.priority as usize].pop_front()
    }

    /// Notes that a request from the queue `id` has returned its slot.
    pub(super) fn on_end(&mut self, id: QueueId) {
        if let Some(queues) = self.of_mut(id.runtime) {
            queues.in_use[id.priority as usize] -= 1;
        }
    }

    /// Removes the runtimes that have no waiters and hold no slots.
    pub(super) fn remove_idle(&mut self) {
        self.0.retain(|queues| queues.in_use != [0; Priority::COUNT] || queues.waiting() > 0);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of waiters.
    pub(super) fn waiting(&self) -> usize {
        self.0.iter().map(RuntimeQueues::waiting).sum()
    }

    /// Returns when the oldest waiter arrived.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.0.iter().filter_map(RuntimeQueues::oldest).min()
    }

    /// Returns when the oldest waiter on `runtime` arrived.
    pub(super) fn oldest_on(&self, runtime: Id) -> Option<Instant> {
        self.of(runtime)?.oldest()
    }

    /// Returns the queues that have waiters, in the order of service. Within a rank, the runtime that holds the fewest
    /// slots goes first, and then the request that has waited longest.
    pub(super) fn order(&self) -> impl Iterator<Item = QueueId> + use<T> {
        let mut order = Vec::new();
        for queues in &self.0 {
            for priority in Priority::ALL {
                if let Some((arrived, _)) = queues.waiters[priority as usize].front() {
                    let place = (priority.rank(), queues.in_use_at(priority.rank()), *arrived);
                    order.push((place, QueueId { priority, runtime: queues.runtime }));
                }
            }
        }
        order.sort_by_key(|(place, _)| *place);
        order.into_iter().map(|(_, id)| id)
    }

    /// Returns whether a queue may take a slot although the window is full.
    pub(super) fn has_reserved_slot(&self, id: QueueId) -> bool {
        self.of(id.runtime).is_none_or(|queues| queues.in_use[id.priority as usize] < RESERVED_SLOTS)
    }

    /// Returns whether a queue must wait for work that has begun on its runtime, even if it has a reserved slot.
    pub(super) fn is_held_back(&self, id: QueueId) -> bool {
        id.priority.waits_its_turn() && self.of(id.runtime).is_some_and(RuntimeQueues::has_backlog)
    }

    fn of(&self, runtime: Id) -> Option<&RuntimeQueues<T>> {
        self.0.iter().find(|queues| queues.runtime == runtime)
    }

    fn of_mut(&mut self, runtime: Id) -> Option<&mut RuntimeQueues<T>> {
        self.0.iter_mut().find(|queues| queues.runtime == runtime)
    }
}

impl<T> RuntimeQueues<T> {
    fn waiting(&self) -> usize {
        self.waiters.iter().map(VecDeque::len).sum()
    }

    fn oldest(&self) -> Option<Instant> {
        self.waiters.iter().filter_map(VecDeque::front).map(|(arrived, _)| *arrived).min()
    }

    fn in_use_at(&self, rank: Priority) -> u16 {
        let priorities = Priority::ALL.into_iter().filter(|priority| priority.rank() == rank);
        priorities.map(|priority| self.in_use[priority as usize]).sum()
    }

    fn has_backlog(&self) -> bool {
        let backlog = |priority: Priority| self.waiters[priority as usize].len();
        backlog(Priority::Owner) > 0 || backlog(Priority::Begun) > 0 || backlog(Priority::Large) > MAX_LARGE_BACKLOG
    }
}
