//! What a seed can switch on.

use super::super::random::Random;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    ProviderKey,
    // Bodies and callers.
    Mishaps,
    LongBodies,
    LargeResult,
    Mismatches,
    Disconnects,
    LatePolling,
    Settling,
    // Load.
    Waves,
    HotKey,
    SmallJob,
    Batch,
    Burst,
    Surge,
    // The store and its faults.
    Pool,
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
    // Processes and time.
    SecondProcess,
    Block,
    Freeze,
    Crash,
    Deploy,
    /// The service runs for several leases of the default length.
    LongRun,
}

/// Each ingredient with its chance in percent, and with those that it needs to have an effect. Those come later here.
const MENU: &[(Ingredient, u32, &[Ingredient])] = {
    use Ingredient as I;
    &[
        (I::ProviderKey, 25, &[I::Settling]),
        (I::Recover, 25, &[I::AtMostOnce, I::Mishaps]),
        (I::Settling, 8, &[I::AtMostOnce, I::Mishaps]),
        (I::MaxAttempts, 12, &[I::Mishaps]),
        (I::MaxRun, 8, &[I::LongBodies]),
        (I::Freeze, 15, &[I::SecondProcess, I::LongBodies]),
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
        (I::Waves, 25, &[]),
        (I::SmallJob, 12, &[]),
        (I::Batch, 6, &[]),
        (I::Burst, 4, &[]),
        (I::Surge, 2, &[]),
        (I::Pool, 45, &[]),
        (I::TwoShards, 15, &[]),
        (I::Cache, 10, &[]),
        (I::Migration, 18, &[]),
        (I::Stall, 40, &[]),
        (I::Partition, 15, &[]),
        (I::Delay, 10, &[]),
        (I::Down, 30, &[]),
        (I::Failover, 8, &[]),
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

    pub(super) fn has(&self, ingredient: Ingredient) -> bool {
        self.0.contains(&ingredient)
    }
}
