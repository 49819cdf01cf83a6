//! What may happen in a world, and the worlds that are explored.

use idem_core::protocol::OnCrash::{self, Recover, Refuse, Rerun};

/// The record's life and the leases are counted in ticks of this many milliseconds.
pub(crate) const TICK: u64 = 100;

/// What may happen in a world.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is there or not, whatever the others are")]
pub(crate) struct World {
    pub(crate) workers: u8,
    /// The lease, in ticks.
    pub(crate) lease: u8,
    /// Life of every record but an unknown outcome, in ticks.
    pub(crate) ttl: u8,
    /// How often each worker sends its claim, under one token.
    pub(crate) claims: u8,
    /// How often each of the `renewers` (a bit each) renews.
    pub(crate) renews: u8,
    pub(crate) renewers: u8,
    /// How often each worker sends its completion.
    pub(crate) completions: u8,
    /// How many copies of a release reach the network.
    pub(crate) releases: u8,
    /// Whether workers end without a word. One that does nothing more is as good as one that crashed: this only shows
    /// the states in which nobody counts on it any more.
    pub(crate) crashes: bool,
    /// How a body may end other than with a value.
    pub(crate) fails: bool,
    pub(crate) unknown: bool,
    pub(crate) rejects: bool,
    /// With an error that is final, and kept.
    pub(crate) concludes: bool,
    /// What each worker does about a crash that it meets, and after how many attempts it adds none (0: it always does).
    pub(crate) policies: [OnCrash; 3],
    pub(crate) limits: [u8; 3],
    /// How often a person resolves, and how often one forgets, what was looked at before.
    pub(crate) resolutions: u8,
    pub(crate) forgettings: u8,
    /// How often an operator amends a record in whatever state it was seen. Counted with `resolutions`.
    pub(crate) amendments: u8,
    /// How many copies of a person's request reach the network.
    pub(crate) letters: u8,
    /// Whether a person frees a live claim too.
    pub(crate) forces: bool,
    /// Whether the record may be lost once.
    pub(crate) vanishes: bool,
    /// Whether a replica that stopped following may take over, once.
    pub(crate) fails_over: bool,
    /// Whether the server may have no memory for the record of a release.
    pub(crate) is_cramped: bool,
    /// Whether records expire; requests older than `life - lease` are then lost.
    pub(crate) expires: bool,
    pub(crate) fingerprints: [u8; 3],
    /// By how much each worker's proposed fence lags behind.
    pub(crate) skew: [u8; 3],
    /// By how much the proposed fences of two claims differ, skew aside.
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

    /// The lease in milliseconds: the server grants two more, which makes whole ticks.
    pub(crate) fn lease_millis(&self) -> u64 {
        u64::from(self.lease) * TICK - 2
    }

    /// Whether it makes no difference which of two workers comes first.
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
/// Old copies of a claim and of a renewal are still on their way when its arguments are rejected.
pub(crate) const REJECTING_REPEATING: World =
    World { rejects: true, claims: 2, renews: 1, fingerprints: [0, 1, 0], ..World::LEAN };
pub(crate) const LIMITED: World = World { limits: [2, 1, 2], policies: [Rerun, Rerun, Refuse], ..THREE };

// What is known to be unknown.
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

// People.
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

// Servers that lose something. Fences are microseconds: where the record goes, and its fence with it, claims are more
// than one apart.
pub(crate) const VANISHING: World = World { vanishes: true, renews: 1, completions: 2, pace: 4, ..World::LEAN };
pub(crate) const THREE_VANISHING: World = World { vanishes: true, pace: 4, ..MISMATCHING };
/// The last one's clock is far behind: after a loss it claims under a lower fence.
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
/// The last one's clock is far behind: after the failover it follows under a lower fence than was handed out before.
pub(crate) const FAILING_OVER_SKEWED: World = World { skew: [0, 0, 6], fails: false, pace: 2, ..THREE_FAILING_OVER };
/// A person forgets, and a replica may take over that has not heard of it.
pub(crate) const FORGETTING_FAILING_OVER: World =
    World { forgettings: 1, forces: true, completions: 1, crashes: false, ..FAILING_OVER };
pub(crate) const CRAMPED: World = World { is_cramped: true, claims: 2, renews: 1, pace: 4, ..World::LEAN };
pub(crate) const MIXED_CRAMPED: World = World { is_cramped: true, pace: 4, ..MIXED };
