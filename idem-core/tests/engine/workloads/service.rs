//! Describes a service: its store, operations, processes and faults. Times count from the start of the simulation.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::Range;
use std::time::Duration;

use idem_core::{Durability, Loss, OnConflict, OnCrash, OnOutage, OnUnrecorded, Policy};

/// The index of the server that a migration moves away from. It is the only one for a process at [`Stage::Old`].
pub(super) const OLD_SERVER: usize = 2;
pub(super) const SERVERS: usize = 3;
pub(super) const DEFAULT_LEASE: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(super) struct Service {
    /// Seeds the traffic, the network and the engine's jitter.
    pub(super) seed: u64,
    /// The engine's `store_timeout`.
    pub(super) timeout: Duration,
    pub(super) backend: Backend,
    pub(super) operations: Vec<Operation>,
    pub(super) processes: Vec<Process>,
    pub(super) faults: Vec<Fault>,
    pub(super) settling: Option<Settling>,
    /// How far the wall clock of every second process is ahead.
    pub(super) clock_offset: Duration,
}

/// The servers, and the client through which each process reaches them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backend {
    pub(super) client: Client,
    /// One or two.
    pub(super) shards: usize,
    /// The requests that each server can serve per second.
    pub(super) capacity: u32,
    pub(super) round_trip: Duration,
    /// Each request is delayed by up to this much, so that a later one can overtake it.
    pub(super) jitter: Duration,
    /// The round trips that opening a connection takes.
    pub(super) handshake: u32,
    /// Whether the client notices that an idle connection was closed before it sends a request on it.
    pub(super) notices_resets: bool,
    /// Whether the store is behind a `CachedStore`.
    pub(super) is_cached: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    /// All requests share a connection, as on Redis.
    Multiplexed,
    /// Each request needs one of so many connections, and a claim is shed if it waits too long, as on Postgres.
    Pooled(usize),
}

#[derive(Debug, Clone)]
pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) settings: Vec<Setting>,
    pub(super) body: Duration,
    /// How long one body in eight takes instead.
    pub(super) long_body: Option<Duration>,
    /// What happens to one body in three. The others succeed.
    pub(super) mishaps: Vec<Plan>,
    pub(super) load: Load,
    /// When calls arrive. A batch starts at the beginning, and is cancelled if it has not finished by the end.
    pub(super) period: Range<Duration>,
    pub(super) callers: Callers,
}

/// An argument of the attribute, a method of `Policy` or a property of the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setting {
    AtMostOnce,
    RefuseOnCrash,
    RunUnprotected,
    Lease(Duration),
    Wait(Duration),
    MaxAttempts(u32),
    MaxRun(Duration),
    CancelOnExpiry,
    NeverCancel,
    FailUnrecorded,
    DiscardResult,
    /// Claims and results must reach a replica within this time.
    Replicated(Duration),
    Detach,
    Recover,
    RecoverAfter(Duration),
    /// The body uses `with_stable_provider_key`, and its provider deduplicates by that key.
    ProviderKey,
    /// The result is large enough to have a priority of its own, and costs the server more than other requests.
    LargeResult,
}

/// What a body is going to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    Succeeds,
    /// Fails with an unclassified error after its side effect.
    LosesReply,
    /// Fails with an unclassified error, without a side effect.
    Errs,
    /// Fails with an error that `reject` selects.
    Declines,
    /// Fails with an error that `keep` selects.
    FailsForGood,
    /// Fails with an error that `unknown` selects, after its side effect.
    IsInDoubt,
    /// Panics after its side effect.
    Panics,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// New keys arrive at random, with this mean interval.
    Steady(Duration),
    /// Like `Steady`, but at a rate that exceeds the store's capacity.
    Surge(Duration),
    /// `size` calls arrive together, and nothing arrives in between.
    Waves { size: u32, every: Duration },
    /// One key is repeated at this interval.
    HotKey(Duration),
    /// Works through `size` keys, `width` at a time. It is a *burst* if it starts all at once.
    Batch { size: u32, width: u32, kind: BatchKind },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchKind {
    Flat,
    /// The calls are nested in an idempotent job.
    Nested,
    /// One idempotent job sends each item with a provider key.
    Payout,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Callers {
    pub(super) deadline: Option<Duration>,
    /// The chance that a call is followed by a duplicate.
    pub(super) duplicate_percent: u32,
    /// The chance that a duplicate has different arguments.
    pub(super) mismatch_percent: u32,
    /// The chance that a caller leaves early.
    pub(super) disconnect_percent: u32,
    /// Calls are polled only at this interval, as by a slow loop over a buffered stream.
    pub(super) polled_every: Option<Duration>,
}

#[derive(Debug, Clone)]
pub(super) struct Process {
    pub(super) stage: Stage,
    /// When the process starts and stops taking calls.
    pub(super) period: Range<Duration>,
    pub(super) exit: Exit,
    /// When its runtime is blocked, or the whole process is frozen.
    pub(super) pauses: Vec<Range<Duration>>,
}

/// Which stores a process uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Plain,
    /// Only the old store, before a migration.
    Old,
    /// Both stores, with new keys in the old one.
    Overlap,
    /// Both stores, with new keys in the new one.
    Moved,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    Crash,
    /// Calls `Engine::shutdown` with `limit`. If it `cancels`, it drops its running calls first.
    Shutdown {
        limit: Duration,
        cancels: bool,
    },
}

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) server: usize,
    pub(super) kind: FaultKind,
    pub(super) period: Range<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// The server accepts requests, but serves them only afterwards.
    Stall,
    /// Requests take this many times as long.
    Slow(u32),
    /// Requests and replies are lost.
    Partition,
    /// Like `Partition`, but the requests reach the server up to this long after its end.
    Delay(Duration),
    /// Connections are reset and then refused. The server keeps its data.
    Down,
    /// The replica falls behind and is promoted at the end, so the writes of the period are lost.
    Failover,
    /// The server has no memory for writes.
    Full,
    Denied,
    Misconfigured,
    Corrupt,
}

/// The job that settles unknown outcomes by looking them up at the provider.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settling {
    pub(super) every: Duration,
    /// Whether the job first rejects an attempt that had its side effect, and then undoes that.
    pub(super) is_hasty: bool,
}

pub(super) fn overlaps(first: &Range<Duration>, second: &Range<Duration>) -> bool {
    first.start <= second.end && second.start <= first.end
}

impl Backend {
    /// Estimates the requests per second that one process can send to one server.
    pub(super) fn throughput(self) -> u32 {
        let Client::Pooled(connections) = self.client else { return self.capacity };
        let latency = self.round_trip + self.jitter / 2 + Duration::from_secs(1) / self.capacity;
        // tokio's timers round up to a millisecond.
        let per_connection = 1_000_000 / (latency.as_micros() + 1000);
        let pool = per_connection * (connections as u128 - 1);
        self.capacity.min(pool.try_into().expect("a few thousand"))
    }

    /// Returns how long the server needs for `requests`.
    pub(super) fn time_for(self, requests: u32) -> Duration {
        Duration::from_secs(requests.into()) / self.throughput()
    }

    /// Returns the longest that a request to an idle server takes.
    pub(super) fn latency(self) -> Duration {
        self.round_trip + self.jitter + self.time_for(1) + Duration::from_millis(1)
    }

    pub(super) fn time_to_connect(self) -> Duration {
        (self.round_trip + Duration::from_millis(1)) * self.handshake
    }
}

impl Operation {
    pub(super) fn has(&self, setting: Setting) -> bool {
        self.settings.contains(&setting)
    }

    pub(super) fn policy(&self) -> Policy {
        self.settings.iter().fold(Policy::inherit(), |policy, setting| setting.apply(policy))
    }

    /// Returns the value of the setting that `select` recognizes. The checks don't ask the `Policy`, whose setters they
    /// also test.
    fn find<T>(&self, select: fn(Setting) -> Option<T>) -> Option<T> {
        self.settings.iter().copied().find_map(select)
    }

    pub(super) fn lease(&self) -> Duration {
        self.find(|it| if let Setting::Lease(lease) = it { Some(lease) } else { None }).unwrap_or(DEFAULT_LEASE)
    }

    /// Returns how long a call waits for a concurrent one.
    pub(super) fn wait(&self) -> Duration {
        self.find(|it| if let Setting::Wait(limit) = it { Some(limit) } else { None }).unwrap_or_default()
    }

    pub(super) fn max_run(&self) -> Option<Duration> {
        self.find(|it| if let Setting::MaxRun(limit) = it { Some(limit) } else { None })
    }

    pub(super) fn recover_after(&self) -> Option<Duration> {
        self.find(|it| if let Setting::RecoverAfter(delay) = it { Some(delay) } else { None })
    }

    pub(super) fn max_attempts(&self) -> Option<usize> {
        self.find(|it| if let Setting::MaxAttempts(limit) = it { Some(limit as usize) } else { None })
    }

    pub(super) fn durability(&self) -> Durability {
        let timeout = self.find(|it| if let Setting::Replicated(timeout) = it { Some(timeout) } else { None });
        timeout.map_or(Durability::Acknowledged, |timeout| Durability::Replicated { replicas: 1, timeout })
    }

    pub(super) fn is_replicated(&self) -> bool {
        self.settings.iter().any(|setting| matches!(setting, Setting::Replicated(_)))
    }

    /// Returns the load that a first call puts on a server, in requests.
    pub(super) fn cost(&self) -> u32 {
        let provider_key = if self.has(Setting::ProviderKey) { 2 } else { 0 };
        let large_result = u32::from(self.has(Setting::LargeResult));
        2 + provider_key + large_result
    }
}

impl Setting {
    fn apply(self, policy: Policy) -> Policy {
        match self {
            Self::AtMostOnce => policy.at_most_once(),
            Self::RefuseOnCrash => policy.on_crash(OnCrash::Refuse),
            Self::RunUnprotected => policy.on_outage(OnOutage::RunUnprotected),
            Self::Lease(lease) => policy.lease(lease),
            Self::Wait(limit) => policy.on_conflict(OnConflict::Wait(limit)),
            Self::MaxAttempts(limit) => policy.max_attempts(NonZeroU32::new(limit).expect("at least one attempt")),
            Self::MaxRun(limit) => policy.max_run(limit),
            Self::CancelOnExpiry => policy.cancel_on(Loss::Expired),
            Self::NeverCancel => policy.never_cancel(),
            Self::FailUnrecorded => policy.on_unrecorded(OnUnrecorded::Fail),
            Self::DiscardResult => policy.discard_result(),
            Self::Replicated(timeout) => policy.durability(Durability::Replicated { replicas: 1, timeout }),
            Self::Detach | Self::Recover | Self::RecoverAfter(_) | Self::ProviderKey | Self::LargeResult => policy,
        }
    }
}

impl Stage {
    pub(super) fn is_migrating(self) -> bool {
        matches!(self, Self::Overlap | Self::Moved)
    }
}

impl FaultKind {
    /// Returns whether the outage policy applies to the requests that the fault makes fail.
    pub(super) fn is_outage(self) -> bool {
        match self {
            Self::Stall | Self::Partition | Self::Delay(_) | Self::Down | Self::Failover | Self::Full => true,
            Self::Slow(_) | Self::Denied | Self::Misconfigured | Self::Corrupt => false,
        }
    }

    /// Returns whether the server replies with an error that is no outage.
    pub(super) fn is_refusal(self) -> bool {
        matches!(self, Self::Denied | Self::Misconfigured | Self::Corrupt)
    }

    /// Returns whether the server sends no reply at all.
    pub(super) fn is_silence(self) -> bool {
        matches!(self, Self::Stall | Self::Partition | Self::Delay(_) | Self::Down)
    }
}

impl Fault {
    /// Returns when the fault resets the server's connections.
    pub(super) fn resets_at(&self) -> Option<Duration> {
        match self.kind {
            FaultKind::Down => Some(self.period.start),
            FaultKind::Failover => Some(self.period.end),
            _ => None,
        }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  store_timeout: {:?}, {:?}, settling: {:?}", self.timeout, self.backend, self.settling)?;
        writeln!(f, "  clock_offset: {:?}", self.clock_offset)?;
        for operation in &self.operations {
            writeln!(f, "  {operation:?}")?;
        }
        for (index, process) in self.processes.iter().enumerate() {
            writeln!(f, "  p{index}: {process:?}")?;
        }
        self.faults.iter().try_for_each(|fault| writeln!(f, "  {fault:?}"))
    }
}
