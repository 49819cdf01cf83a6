//! The bounds of a world, and the worlds that the tests explore.

use idem_core::protocol::OnCrash::{self, Recover, Refuse, Rerun};

/// The length of a tick in milliseconds. TTLs and leases are counted in ticks.
pub(crate) const TICK: u64 = 100;

/// The bounds of one search: its workers, their requests and the faults.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is there or not, whatever the others are")]
pub(crate) struct World {
    pub(crate) workers: u8,
    /// The lease, in ticks.
    pub(crate) lease: u8,
    /// The TTL of every record except an unknown outcome, in ticks.
    pub(crate) ttl: u8,
    /// How often each worker sends its claim, under one token.
    pub(crate) claims: u8,
    /// How often each worker in `renewers`, which has one bit per worker, renews its lease.
    pub(crate) renews: u8,
    pub(crate) renewers: u8,
    /// How often each worker sends its completion.
    pub(crate) completions: u8,
    /// How many copies of a release reach the network.
    pub(crate) releases: u8,
    /// Whether workers crash explicitly. A worker that takes no further step is equivalent to a crashed one, so this
    /// only adds the states in which it no longer relies on its lease.
    pub(crate) crashes: bool,
    /// The errors with which a body may end: ordinary ones, unknown outcomes and rejections.
    pub(crate) fails: bool,
    pub(crate) unknown: bool,
    pub(crate) rejects: bool,
    /// Whether a body may end with a final error, which is stored.
    pub(crate) concludes: bool,
    /// Each worker's crash policy, and its attempt limit, where 0 means unlimited.
    pub(crate) policies: [OnCrash; 3],
    pub(crate) limits: [u8; 3],
    /// How often an operator resolves, and how often one forgets, a record that was inspected earlier.
    pub(crate) resolutions: u8,
    pub(crate) forgettings: u8,
    /// How often an operator amends a record in whatever state it was seen. Counted with `resolutions`.
    pub(crate) amendments: u8,
    /// How many copies of an operator's request reach the network.
    pub(crate) letters: u8,
    /// Whether an operator also frees claims whose lease is valid.
    pub(crate) forces: bool,
    /// Whether the record may be lost once.
    pub(crate) vanishes: bool,
    /// Whether one failover may promote a replica that has stopped replicating.
    pub(crate) fails_over: bool,
    /// Whether the server may lack the memory to write a released record.
    pub(crate) is_cramped: bool,
    /// Whether records expire. Requests that are older than `ttl - lease` are then lost.
    pub(crate) expires: bool,
    pub(crate) fingerprints: [u8; 3],
    /// How far each worker's clock, and therefore its proposed fencing token, lags behind.
    pub(crate) skew: [u8; 3],
    /// The difference between the proposed fencing tokens of consecutive claims, without skew.
    pub(crate) pace: u8,
}

impl World {
    /// Two workers that send everything once.
    pub(crate) const LEAN: Self = Self {
        workers: 2,
        lease: 2,
        ttl: 4,
        claims: 1,
        renews: 0,
        renewers: 0b111,
        completions: 1,
        releases: 1,
        crashes: true,
        fails: true,
        unknown: false,
        rejects: false,
        concludes: false,
        policies: [Rerun; 3],
        limits: [0; 3],
        resolutions: 0,
        forgettings: 0,
        amendments: 0,
        letters: 1,
        forces: false,
        vanishes: false,
        fails_over: false,
        is_cramped: false,
        expires: false,
        fingerprints: [0; 3],
        skew: [0; 3],
        pace: 1,
    };

    /// Returns the lease in milliseconds. The server adds two, which makes it a whole number of ticks.
    pub(crate) fn lease_millis(&self) -> u64 {
        u64::from(self.lease) * TICK - 2
    }

    /// Returns whether two workers are interchangeable, so that only one order of their claims needs exploring.
    pub(crate) fn are_alike(&self, one: u8, other: u8) -> bool {
        let of = |worker: u8| {
            let at = usize::from(worker);
            (self.fingerprints[at], self.skew[at], self.limits[at], self.policies[at], self.renewers >> worker & 1)
        };
        of(one) == of(other)
    }

    pub(crate) fn policy(&self, worker: u8) -> OnCrash {
        self.policies[usize::from(worker)]
    }

    pub(crate) fn limit(&self, worker: u8) -> u8 {
        self.limits[usize::from(worker)]
    }

    pub(crate) fn fingerprint(&self, worker: u8) -> u8 {
        self.fingerprints[usize::from(worker)]
    }
}

pub(crate) const REPEATING: World = World { claims: 2, renews: 1, completions: 2, releases: 2, ..World::LEAN };
pub(crate) const RENEWING: World = World { renews: 2, ..World::LEAN };
pub(crate) const LONG: World = World { lease: 3, ttl: 6, renews: 1, completions: 2, ..World::LEAN };
pub(crate) const THREE: World = World { workers: 3, lease: 1, ttl: 2, ..World::LEAN };
pub(crate) const THREE_REPEATING: World = World { claims: 2, ..THREE };
pub(crate) const THREE_RENEWING: World = World { renews: 1, ..THREE };
pub(crate) const MISMATCHING: World = World { fingerprints: [0, 0, 1], ..THREE };
pub(crate) const SKEWED: World = World { skew: [3, 3, 0], ..THREE };
pub(crate) const CONCLUDING: World = World { concludes: true, completions: 2, ..World::LEAN };
pub(crate) const REJECTING: World = World { rejects: true, ..MISMATCHING };
/// Copies of a claim and of a renewal are still in flight when the attempt is rejected.
pub(crate) const REJECTING_REPEATING: World =
    World { rejects: true, claims: 2, renews: 1, fingerprints: [0, 1, 0], ..World::LEAN };
pub(crate) const LIMITED: World = World { limits: [2, 1, 2], policies: [Rerun, Rerun, Refuse], ..THREE };

// Worlds with unknown outcomes.
pub(crate) const UNKNOWN_ENDS: World = World { unknown: true, renews: 1, releases: 2, completions: 2, ..World::LEAN };
pub(crate) const REFUSING: World =
    World { policies: [Refuse; 3], resolutions: 1, claims: 2, releases: 1, ..UNKNOWN_ENDS };
pub(crate) const THREE_REFUSING: World = World { policies: [Refuse; 3], unknown: true, resolutions: 1, ..THREE };
pub(crate) const RECOVERING: World = World { policies: [Recover; 3], claims: 2, ..UNKNOWN_ENDS };
pub(crate) const THREE_RECOVERING: World = World { policies: [Recover; 3], unknown: true, ..THREE };
pub(crate) const MIXED: World = World { policies: [Rerun, Refuse, Recover], unknown: true, ..THREE };
pub(crate) const MIXED_RERUNNING: World = World { policies: [Rerun, Rerun, Recover], ..MIXED };
pub(crate) const MIXED_RENEWING: World = World { renews: 1, renewers: 0b1, fails: false, crashes: false, ..MIXED };
pub(crate) const MIXED_LIMITED: World = World { limits: [2, 2, 3], ..MIXED };
pub(crate) const MIXED_REJECTING: World = World { rejects: true, fingerprints: [0, 1, 0], ..MIXED };

// Worlds with operators.
pub(crate) const RESOLVING: World = World { resolutions: 1, letters: 2, claims: 2, ..World::LEAN };
pub(crate) const THREE_RESOLVING: World = World { resolutions: 1, unknown: true, ..THREE };
pub(crate) const FORGETTING: World = World { forgettings: 1, letters: 2, completions: 2, renews: 1, ..World::LEAN };
pub(crate) const THREE_FORGETTING: World =
    World { forgettings: 1, unknown: true, crashes: false, policies: [Rerun, Rerun, Refuse], ..THREE };
pub(crate) const FORGETTING_LIMITED: World = World { forgettings: 1, limits: [1, 2, 1], ..THREE };
pub(crate) const AMENDING: World =
    World { amendments: 1, letters: 2, completions: 2, releases: 2, policies: [Rerun, Recover, Rerun], ..World::LEAN };
pub(crate) const AMENDING_BY_FORCE: World = World { forces: true, policies: [Rerun; 3], ..AMENDING };
pub(crate) const TAKING_BACK: World =
    World { resolutions: 1, amendments: 2, unknown: true, crashes: false, ..World::LEAN };
pub(crate) const FORCING: World = World { forces: true, ..FORGETTING };

// Worlds with data loss. Fencing tokens are microseconds, so the tokens of two claims with a loss between them differ
// by more than one.
pub(crate) const VANISHING: World = World { vanishes: true, renews: 1, completions: 2, pace: 4, ..World::LEAN };
pub(crate) const THREE_VANISHING: World = World { vanishes: true, pace: 4, ..MISMATCHING };
/// The last worker's clock lags far behind, so after a loss it claims with a lower fencing token.
pub(crate) const VANISHING_SKEWED: World = World {
    vanishes: true,
    unknown: true,
    renews: 1,
    renewers: 0b10,
    fails: false,
    crashes: false,
    skew: [0, 0, 6],
    pace: 2,
    ..THREE
};
/// The lost claim may be the retry of a failed attempt.
pub(crate) const VANISHING_RETRYING: World = World { fails: true, unknown: false, ..VANISHING_SKEWED };
pub(crate) const EXPIRING: World =
    World { expires: true, claims: 2, renews: 1, lease: 1, ttl: 3, pace: 4, ..World::LEAN };
pub(crate) const THREE_EXPIRING: World = World { workers: 3, claims: 1, renews: 0, ..EXPIRING };
pub(crate) const EXPIRING_MIXED: World =
    World { policies: [Refuse, Recover, Rerun], unknown: true, claims: 1, ..EXPIRING };
pub(crate) const FAILING_OVER: World = World { fails_over: true, renews: 1, completions: 2, pace: 4, ..World::LEAN };
pub(crate) const THREE_FAILING_OVER: World = World { fails_over: true, pace: 4, crashes: false, ..THREE };
pub(crate) const MIXED_FAILING_OVER: World =
    World { fails_over: true, pace: 4, unknown: false, fails: false, crashes: false, ..MIXED };
/// The last worker's clock lags far behind, so after the failover it gets a lower fencing token than an earlier claim.
pub(crate) const FAILING_OVER_SKEWED: World = World { skew: [0, 0, 6], fails: false, pace: 2, ..THREE_FAILING_OVER };
/// An operator forgets a record, and a failover may promote a replica that still has it.
pub(crate) const FORGETTING_FAILING_OVER: World =
    World { forgettings: 1, forces: true, completions: 1, crashes: false, ..FAILING_OVER };
pub(crate) const CRAMPED: World = World { is_cramped: true, claims: 2, renews: 1, pace: 4, ..World::LEAN };
pub(crate) const MIXED_CRAMPED: World = World { is_cramped: true, pace: 4, ..MIXED };
