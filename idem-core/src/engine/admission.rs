//! Admission control: limits the requests in flight to each shard, so that a burst waits instead of timing out.
//!
//! A request holds a slot until its reply, and the number of slots follows the latency. Decision 0026 gives the reasons.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;

use self::Priority::{Batch, Begun, Large, Owner, Retry, Step};
use crate::clock::Instant;
use crate::metrics::ADMISSION_WAIT_SECONDS;
use crate::pressure::Pressure;
use crate::store::{Overloaded, StoreError, StoreErrorKind};
use crate::telemetry::instruments::Instruments;

/// The initial number of slots. Only timeouts that overload causes take a shard below it.
const BASE_SLOTS: f32 = 64.0;
const MIN_SLOTS: f32 = 16.0;
const MAX_SLOTS: f32 = 2048.0;
/// Each queue always gets this many slots, because a blocked runtime or an unpolled caller may hold all the others.
const RESERVED_SLOTS: u16 = 8;
/// The delay that the slots may add, and the highest latency to aim for, in store timeouts. A first try takes up to 0.5.
const TARGET_DELAY: f32 = 0.1;
const MAX_LATENCY: f32 = 0.3;
/// A request waits at most this many store timeouts for a slot.
pub(super) const MAX_WAIT: u32 = 30;
/// New calls get no slot while more large results than this wait on their runtime.
const MAX_BACKLOG: usize = 1024;
/// The memory for deferred writes, in bytes. Beyond it, claims fail.
const BUDGET: usize = 256 << 20;

/// The order in which requests get slots. The last three kinds share them in order of arrival. Renewals need none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Priority {
    /// The call holds a claim.
    Owner,
    /// A large result. These get only three quarters of the slots.
    Large,
    /// A write that follows a failure. These have their own slots, half as many as the others.
    Retry,
    /// An enclosing call holds a claim, or the call's lookups were admitted.
    Begun,
    /// An enclosing call holds a claim, but has made so many nested calls that they no longer go first.
    Batch,
    /// The enclosing calls hold no claim, so overload may refuse this one.
    Step,
    /// A shutdown refuses this one too.
    New,
}

pub(super) struct Admission {
    timeout: Duration,
    shards: Mutex<Shards>,
    /// The memory that deferred writes hold. They may exceed the budget, because an outcome must not be dropped.
    pub(super) deferred: AtomicUsize,
}

type Shards = BTreeMap<u64, Shard>;
type Verdict<T = ()> = Result<T, StoreError>;
type Ticket = oneshot::Receiver<Verdict<Slot>>;

#[derive(Default)]
struct Shard {
    /// The number of slots, relative to `BASE_SLOTS`.
    growth: f32,
    /// The average latency of the requests that were sent with at most `BASE_SLOTS` in use, in store timeouts.
    base_latency: f32,
    /// The slots in use, by priority.
    in_use: [u16; 7],
    queues: HashMap<(Priority, Id), Queue>,
    pressure: BTreeMap<Cow<'static, str>, Pressure>,
    last_reply: Option<Instant>,
    /// A timeout of a request that was sent before this time is overload, not an outage.
    slow_until: Option<Instant>,
    /// When the first request failed since the last reply.
    failing_since: Option<Instant>,
    /// Whether a connection has been refused or lost since the last reply. Overload does not explain that.
    is_disconnected: bool,
}

#[derive(Default)]
struct Queue {
    waiters: VecDeque<Waiter>,
    in_use: u16,
}

struct Waiter {
    arrived: Instant,
    instruments: Arc<Instruments>,
    slot: oneshot::Sender<Verdict<Slot>>,
}

/// The right to have one request in flight.
pub(super) struct Slot {
    admission: Arc<Admission>,
    shard: u64,
    priority: Priority,
    /// The runtime of its queue, if it had to wait.
    runtime: Option<Id>,
    is_within_base: bool,
}

impl Admission {
    pub(super) fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(Self { timeout, shards: Mutex::default(), deferred: AtomicUsize::new(0) })
    }

    /// Returns a slot if the request does not have to queue.
    pub(super) fn try_enter(self: &Arc<Self>, id: u64, priority: Priority) -> Option<Slot> {
        let mut shards = self.lock();
        let shard = shards.entry(id).or_default();
        let is_next = priority < Batch || shard.queues.values().all(|queue| queue.waiters.is_empty());
        let has_room = shard.load(priority) < 1.0 && self.deferred.load(Relaxed) < BUDGET;
        (is_next && has_room).then(|| self.take(shard, id, priority, None))
    }

    fn take(self: &Arc<Self>, shard: &mut Shard, id: u64, priority: Priority, runtime: Option<Id>) -> Slot {
        shard.in_use[priority as usize] += 1;
        let is_within_base = f32::from(shard.in_use.iter().sum::<u16>()) <= BASE_SLOTS;
        Slot { admission: Arc::clone(self), shard: id, priority, runtime, is_within_base }
    }

    /// Queues a request of the current runtime, unless the shard is overloaded.
    pub(super) fn enqueue(self: &Arc<Self>, id: u64, priority: Priority, of: &Arc<Instruments>) -> Ticket {
        let ((slot, receiver), now, runtime) = (oneshot::channel(), Instant::now(), Handle::current().id());
        let mut shards = self.lock();
        let shard = shards.entry(id).or_default();
        let fronts = shard.queues.iter().filter_map(|(key, queue)| queue.waiters.front().filter(|_| key.1 == runtime));
        let is_long = fronts.map(|waiter| now - waiter.arrived).max() > Some(self.timeout / 5);
        if is_long && self.refuses(shard, priority, of, now) {
            drop(slot.send(Err(Overloaded::Refused.into())));
        } else {
            let queue = shard.queues.entry((priority, runtime)).or_default();
            queue.waiters.push_back(Waiter { arrived: now, instruments: Arc::clone(of), slot });
            self.dispatch(shards, id, false);
        }
        receiver
    }

    /// Samples an operation's callers while the queue is long, and returns whether to refuse its request.
    fn refuses(&self, shard: &mut Shard, priority: Priority, of: &Instruments, now: Instant) -> bool {
        let waiting = shard.queues.values().map(|queue| queue.waiters.len()).sum();
        let oldest = shard.queues.values().filter_map(|queue| queue.waiters.front()).map(|first| first.arrived).min();
        let pressure = shard.pressure.entry(of.operation().clone()).or_default();
        pressure.sample(&of.impatience, waiting, oldest.unwrap_or(now), now, self.timeout);
        priority >= Step && pressure.refuses(now, self.timeout)
    }

    /// Starts or fails the first requests of each queue. Every request that ends calls this, so waiters need no timers.
    fn dispatch(self: &Arc<Self>, mut shards: MutexGuard<'_, Shards>, id: u64, is_stalled: bool) {
        let Some(shard) = shards.get_mut(&id).filter(|shard| !shard.queues.is_empty()) else { return };
        let (now, mut decided) = (Instant::now(), Vec::new());
        let mut order: Vec<_> = shard.queues.keys().copied().collect();
        order.sort_unstable_by_key(|key| shard.rank(*key));
        for key @ (priority, runtime) in order {
            while let Some(verdict) = self.judge(shard, key, now, is_stalled) {
                let slot = verdict.map(|()| self.take(shard, id, priority, Some(runtime)));
                let queue = shard.queues.entry(key).or_default();
                queue.in_use += u16::from(slot.is_ok());
                decided.push((queue.waiters.pop_front().expect("only a waiter has a verdict"), slot));
            }
        }
        shard.queues.retain(|_, queue| queue.in_use > 0 || !queue.waiters.is_empty());
        drop(shards);
        for (waiter, slot) in decided {
            waiter.instruments.record(ADMISSION_WAIT_SECONDS, (now - waiter.arrived).as_secs_f64());
            drop(waiter.slot.send(slot));
        }
    }

    /// Decides about the first request of a queue. Returns `None` if there is none, or if it has to wait.
    fn judge(&self, shard: &mut Shard, key: (Priority, Id), now: Instant, is_stalled: bool) -> Option<Verdict> {
        let ((priority, runtime), queue) = (key, shard.queues.get(&key)?);
        let (first, waited) = queue.waiters.front().map(|first| (first, now - first.arrived))?;
        let (of, is_closed) = (Arc::clone(&first.instruments), first.slot.is_closed());
        let has_room = shard.load(priority) < 1.0 || queue.in_use < RESERVED_SLOTS;
        let is_over_budget = priority >= Begun && self.deferred.load(Relaxed) >= BUDGET;
        if is_stalled || (is_over_budget && shard.failing_since.is_some()) {
            Some(Err(StoreError::Unavailable("the store is not replying, so the request was not sent".into())))
        } else if is_over_budget {
            Some(Err(Overloaded::Budget.into()))
        } else if waited > self.timeout / 3 && self.refuses(shard, priority, &of, now) {
            Some(Err(Overloaded::Refused.into()))
        } else if is_closed || waited > self.timeout * MAX_WAIT {
            Some(Err(Overloaded::Queue.into()))
        } else {
            let backlog = |ahead| shard.queues.get(&(ahead, runtime)).map_or(0, |queue| queue.waiters.len());
            let is_next =
                || priority < Batch || (backlog(Owner) + backlog(Begun) == 0 && backlog(Large) <= MAX_BACKLOG);
            (has_room && is_next()).then_some(Ok(()))
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shards> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shard {
    /// Returns a queue's place in the order of service. Among equal priorities, the runtime that holds the fewest
    /// slots goes first, and then the request that has waited longest.
    fn rank(&self, key: (Priority, Id)) -> (Priority, u16, Option<Instant>) {
        let (priority, runtime) = key;
        let peers = self.queues.iter().filter(|(other, _)| other.0.min(Batch) == priority.min(Batch));
        let in_use = peers.filter(|(other, _)| other.1 == runtime).map(|(_, queue)| queue.in_use).sum();
        (priority.min(Batch), in_use, self.queues[&key].waiters.front().map(|first| first.arrived))
    }

    /// Returns the share of the slots that is in use, as a request with `priority` sees it.
    fn load(&self, priority: Priority) -> f32 {
        let [large, retries] = [Large, Retry].map(|priority| self.in_use[priority as usize]);
        let others = (self.in_use.iter().sum::<u16>() - retries).max(if priority == Large { large * 4 / 3 } else { 0 });
        f32::from(if priority == Retry { 2 * retries } else { others }) / (BASE_SLOTS + self.growth)
    }
}

impl Slot {
    /// Adapts the number of slots to a reply. The steps get smaller near the target latency, so as not to overshoot it.
    pub(super) fn on_reply(&self, sent: Instant) {
        let (now, mut shards) = (Instant::now(), self.admission.lock());
        let shard = shards.entry(self.shard).or_default();
        let latency = (now - sent).div_duration_f32(self.admission.timeout);
        shard.base_latency += if self.is_within_base { (latency - shard.base_latency) / 16.0 } else { 0.0 };
        let headroom = 1.0 - latency / (shard.base_latency + TARGET_DELAY).min(MAX_LATENCY);
        (shard.last_reply, shard.failing_since, shard.is_disconnected) = (Some(now), None, false);
        if latency > MAX_LATENCY / 2.0 {
            // Behind a full window, the replies that follow may all be too late to be seen.
            let grace = if shard.load(Owner) > 0.9 { 2 * self.admission.timeout } else { Duration::ZERO };
            shard.slow_until = shard.slow_until.max(Some(now + grace));
        } else if shard.load(Owner) < 0.5 {
            // The store has caught up, as it does after a short stall.
            shard.slow_until = shard.slow_until.min(Some(now));
        }
        // A store may serve outcomes first and large results last, so only the slowest kind shows that it has room.
        let is_mostly_large = f32::from(2 * shard.in_use[Large as usize]) > BASE_SLOTS + shard.growth;
        let is_slowest = if is_mostly_large { self.priority == Large } else { self.priority >= Begun };
        if shard.growth < 0.0 {
            shard.growth += (headroom / 2.0).max(0.02);
        } else if headroom < 0.0 || (is_slowest && shard.load(Owner) > 0.5) {
            shard.growth = (shard.growth + headroom.max(-1.0) / 2.0).clamp(0.0, MAX_SLOTS - BASE_SLOTS);
        }
    }

    /// Notes an error that looks like an outage, and returns the one for the call. A stalled shard's queues fail too.
    pub(super) fn on_failure(&self, sent: Instant, error: StoreError) -> StoreError {
        let (now, mut shards) = (Instant::now(), self.admission.lock());
        let shard = shards.entry(self.shard).or_default();
        let has_waited = error.kind() == StoreErrorKind::Unavailable && now - sent >= self.admission.timeout / 3;
        // The Redis store fails its queued large results when it replaces a slow connection.
        shard.is_disconnected |= !(error.is_busy() || error.is_timeout() || has_waited || self.priority == Large);
        let slow_until = if error.is_busy() { shard.last_reply } else { shard.slow_until };
        let is_overloaded = !shard.is_disconnected && slow_until > Some(sent);
        shard.growth = (shard.growth - f32::from(is_overloaded)).max(MIN_SLOTS - BASE_SLOTS);
        let is_doubtful = error.kind() == StoreErrorKind::Ambiguous && is_runtime_backlogged();
        let since = if is_doubtful { now } else { *shard.failing_since.get_or_insert(now) };
        // A blocked runtime makes all requests in flight time out together, so only a later request proves a stall.
        if !is_overloaded && sent >= since && now - since >= self.admission.timeout / 3 {
            (shard.growth, shard.pressure) = (shard.growth.min(0.0), BTreeMap::new());
            self.admission.dispatch(shards, self.shard, true);
        }
        if is_overloaded && self.priority >= Begun { error.into_overload() } else { error }
    }

    /// Returns whether a connection to the shard has been refused or lost since its last reply.
    pub(super) fn is_disconnected(&self) -> bool {
        self.admission.lock().get(&self.shard).is_some_and(|shard| shard.is_disconnected)
    }
}

/// Returns whether a missing reply may be the runtime's fault. A worker with more than 256 ready tasks moves some to the
/// back of the global queue, where those of the store's client can wait for seconds behind a burst.
pub(super) fn is_runtime_backlogged() -> bool {
    Handle::current().metrics().global_queue_depth() > 10_000
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut shards = self.admission.lock();
        let shard = shards.entry(self.shard).or_default();
        shard.in_use[self.priority as usize] -= 1;
        if let Some(runtime) = self.runtime {
            shard.queues.entry((self.priority, runtime)).or_default().in_use -= 1;
        }
        self.admission.dispatch(shards, self.shard, false);
    }
}
