//! What a seed can switch on.

use super::super::random::Random;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ingredient {
    // The attribute's arguments and the methods of `Policy`.
    AtMostOnce,
    RefuseOnCrash,
    RunUnprotected,
    ShortLease,
    Wait,
    MaxAttempts,
    MaxRun,
    CancelOn,
    FailUnrecorded,
    DiscardResult,
    Replicated,
    Detach,
    Recover,
    RecoverAfter,
    /// `recover_after` is in use together with `max_attempts`.
    LimitedRecovery,
    ProviderKey,
    // Bodies and callers.
    Mishaps,
    LongBodies,
    LargeResult,
    Mismatches,
    Disconnects,
    LatePolling,
    Settling,
    /// Provider keys and their settling job are in use during a migration.
    MovingPayments,
    // Load.
    Waves,
    /// A wave has more calls than admission control lets in at once.
    Crowds,
    HotKey,
    SmallJob,
    Batch,
    Burst,
    Surge,
    // The store and its faults.
    Pool,
    /// The pool has the fewest connections that a store accepts, and is far from its server.
    SmallPool,
    TwoShards,
    Cache,
    Migration,
    Stall,
    Slow,
    Partition,
    Delay,
    Down,
    Failover,
    Full,
    Refusals,
    LongOutage,
    /// Each of the first waves of calls runs into a short fault.
    Flapping,
    // Processes and time.
    SecondProcess,
    /// The wall clocks of two processes are ten minutes apart.
    WrongClock,
    Block,
    Freeze,
    /// A frozen process resumes while the store is down.
    RoughThaw,
    Crash,
    Deploy,
    /// The service runs for several leases of the default length.
    LongRun,
}

/// Each ingredient with its chance in percent, and with those that it needs to have an effect. Those come later here.
const MENU: &[(Ingredient, u32, &[Ingredient])] = {
    use Ingredient as I;
    &[
        (I::MovingPayments, 5, &[I::ProviderKey, I::Migration]),
        (I::RoughThaw, 5, &[I::Freeze]),
        (I::Crowds, 4, &[I::Flapping]),
        (I::Flapping, 8, &[I::Waves]),
        (I::SmallPool, 4, &[I::Pool, I::Burst]),
        (I::ProviderKey, 22, &[I::Settling]),
        (I::WrongClock, 4, &[I::RecoverAfter, I::SecondProcess]),
        (I::LimitedRecovery, 3, &[I::RecoverAfter, I::MaxAttempts]),
        (I::RecoverAfter, 6, &[I::Recover, I::ShortLease]),
        (I::Recover, 20, &[I::AtMostOnce, I::Mishaps]),
        (I::Settling, 8, &[I::AtMostOnce, I::Mishaps]),
        (I::MaxAttempts, 12, &[I::Mishaps]),
        (I::MaxRun, 8, &[I::LongBodies]),
        (I::Freeze, 10, &[I::SecondProcess, I::LongBodies]),
        (I::LongBodies, 12, &[I::ShortLease]),
        (I::LongOutage, 25, &[]),
        (I::Replicated, 8, &[I::Failover]),
        (I::HotKey, 12, &[I::Cache]),
        (I::Slow, 3, &[I::Burst]),
        (I::AtMostOnce, 15, &[]),
        (I::RefuseOnCrash, 10, &[]),
        (I::RunUnprotected, 60, &[]),
        (I::ShortLease, 35, &[]),
        (I::Wait, 20, &[]),
        (I::CancelOn, 15, &[]),
        (I::FailUnrecorded, 12, &[]),
        (I::DiscardResult, 4, &[]),
        (I::Detach, 30, &[]),
        (I::Mishaps, 35, &[]),
        (I::LargeResult, 15, &[]),
        (I::Mismatches, 15, &[]),
        (I::Disconnects, 40, &[]),
        (I::LatePolling, 15, &[]),
        (I::Waves, 12, &[]),
        (I::SmallJob, 12, &[]),
        (I::Batch, 6, &[]),
        (I::Burst, 3, &[]),
        (I::Surge, 2, &[]),
        (I::Pool, 45, &[]),
        (I::TwoShards, 15, &[]),
        (I::Cache, 10, &[]),
        (I::Migration, 14, &[]),
        (I::Stall, 40, &[]),
        (I::Partition, 15, &[]),
        (I::Delay, 10, &[]),
        (I::Down, 30, &[]),
        (I::Failover, 12, &[]),
        (I::Full, 5, &[]),
        (I::Refusals, 8, &[]),
        (I::SecondProcess, 15, &[]),
        (I::Block, 20, &[]),
        (I::Crash, 15, &[]),
        (I::Deploy, 12, &[]),
        (I::LongRun, 6, &[]),
    ]
};

pub(super) struct Ingredients(Vec<Ingredient>);

impl Ingredients {
    pub(super) fn draw(random: &mut Random) -> Self {
        let mut chosen = Vec::new();
        for (ingredient, percent, needs) in MENU {
            if random.chance(*percent) || chosen.contains(ingredient) {
                chosen.push(*ingredient);
                chosen.extend_from_slice(needs);
            }
        }
        Self(chosen)
    }

    /// Switches on a surge, and switches off the other loads, the faults and the further processes.
    pub(super) fn isolate_surge(&mut self) {
        use Ingredient as I;
        let is_option = |ingredient: &I| *ingredient <= I::Settling;
        self.0.retain(|it| is_option(it) || matches!(it, I::Pool | I::SmallPool | I::Cache));
        self.0.push(I::Surge);
    }

    pub(super) fn has(&self, ingredient: Ingredient) -> bool {
        self.0.contains(&ingredient)
    }
}
