//! How a later policy is added to an earlier one.

use std::num::NonZeroU32;
use std::time::Duration;

use idem_core::preflight::{Fault, Grade};
use idem_core::{
    Durability, Engine, EngineBuilder, Error, ErrorKind, Loss, MemoryStore, OnConflict, OnCrash, OnOutage,
    OnUnrecorded, Operation, Policy,
};
use proptest::prelude::*;

use crate::support::confirming::{Confirming, LEVEL, TIMES_OUT};

const WEEK: Duration = Duration::from_hours(7 * 24);
const ENGINE: Policy = Policy::new().durability(LEVEL).retention(WEEK);

async fn run(engine: &Engine, policy: Policy, value: u32) -> Result<u32, ErrorKind> {
    let call = engine.operation("payout").policy(policy).key("k");
    call.run(async |_| Ok::<_, Error>(value)).await.map_err(|error| error.kind())
}

type Setter = fn(Policy) -> Policy;

/// Each protection, with a setter that relaxes it on purpose.
const PROTECTIONS: &[(Setter, Setter)] = &[
    (|policy| policy.on_crash(OnCrash::Refuse), |policy| policy.on_crash(OnCrash::Rerun)),
    (|policy| policy.lease(WEEK), |policy| policy.lease(Policy::MIN_LEASE)),
    (|policy| policy.retention(WEEK), |policy| policy.retention(WEEK / 100)),
    (|policy| policy.max_result(8 << 20), |policy| policy.max_result(1)),
    (|policy| policy.max_result(0), |policy| policy.max_result(1)),
    (|policy| policy.max_attempts(NonZeroU32::MIN), |policy| policy.max_attempts(NonZeroU32::MAX)),
    (|policy| policy.cancel_on(Loss::Expired), Policy::never_cancel),
    (|policy| policy.on_unrecorded(OnUnrecorded::Fail), |policy| policy.on_unrecorded(OnUnrecorded::Return)),
    (|policy| policy.claim_durability(LEVEL), |policy| policy.claim_durability(Durability::Acknowledged)),
    (|policy| policy.result_durability(LEVEL), |policy| policy.result_durability(Durability::Acknowledged)),
];

/// The settings that a later `Policy::new()` resets.
const OTHERS: &[Setter] = &[
    |policy| policy.lease(Policy::MIN_LEASE),
    |policy| policy.retention(WEEK / 100),
    |policy| policy.max_result(1),
    #[cfg(feature = "compression")]
    |policy| policy.compress_above(1),
    |policy| policy.max_run(WEEK),
    Policy::never_cancel,
    |policy| policy.on_conflict(OnConflict::Wait(WEEK)),
    |policy| policy.on_outage(OnOutage::RunUnprotected),
    Policy::run_without_key,
];

fn setters() -> Vec<Setter> {
    PROTECTIONS.iter().flat_map(|(protect, relax)| [protect, relax]).chain(OTHERS).copied().collect()
}

/// Describes every setting as a call sees it, whether it was set or is the default.
fn values(policy: Policy) -> String {
    #[cfg(feature = "compression")]
    let compress_above = policy.get_compress_above();
    #[cfg(not(feature = "compression"))]
    let compress_above = ();
    let limits = (policy.get_lease(), policy.get_retention(), policy.get_max_result(), compress_above);
    let runs = (policy.get_max_run(), policy.get_max_attempts(), policy.get_cancel_on(), policy.get_run_without_key());
    let faults = (policy.get_at_most_once(), policy.get_on_crash(), policy.get_on_conflict(), policy.get_on_outage());
    let writes = (policy.get_on_unrecorded(), policy.get_claim_durability(), policy.get_result_durability());
    format!("{limits:?} {runs:?} {faults:?} {writes:?}")
}

/// Returns an operation after these calls of `policy` on the engine's builder and on the operation.
fn configure(of_engine: &[Policy], of_operation: &[Policy]) -> Operation {
    let builder = of_engine.iter().copied().fold(Engine::builder(MemoryStore::new()), EngineBuilder::policy);
    of_operation.iter().copied().fold(builder.build().expect("a valid policy").operation("charge"), Operation::policy)
}

/// Returns an operation for each place in which `later` can follow `earlier`.
fn everywhere(earlier: Policy, later: Policy) -> [Operation; 3] {
    [configure(&[earlier, later], &[]), configure(&[earlier], &[later]), configure(&[], &[earlier, later])]
}

/// Returns how often two calls run a body that fails after its side effect.
async fn charges_after_an_error(operation: &Operation) -> u32 {
    let mut charges = 0;
    for _ in 0..2 {
        let call = operation.clone().key("order").run(async |_| {
            charges += 1;
            Err::<(), Box<dyn std::error::Error + Send + Sync>>("a timeout".into())
        });
        call.await.expect_err("the body fails");
    }
    charges
}

/// Returns what the duplicate of a finished call receives.
async fn duplicate(operation: &Operation) -> Result<u32, ErrorKind> {
    let call = async |secret| operation.clone().key("login").run(async |_| Ok::<_, Error>(secret)).await;
    assert_eq!(call(1).await.expect("the first call runs"), 1);
    call(2).await.map_err(|error| error.kind())
}

#[tokio::test(start_paused = true)]
async fn an_operations_policy_keeps_the_durability_and_retention_of_the_engine() {
    for start in [Policy::inherit(), Policy::new()] {
        let engine = Confirming::new(&[TIMES_OUT]).engine(ENGINE);
        let policy = start.on_crash(OnCrash::Refuse);
        for (value, expected) in (1..).zip([Err(ErrorKind::NotDurable), Ok(2), Ok(2)]) {
            assert_eq!(run(&engine, policy, value).await, expected);
            tokio::time::sleep(WEEK / 2).await;
        }
        assert_eq!(engine.preflight_for(policy).await.unwrap().grade(Fault::Failover), Grade::Survives);
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_policy_keeps_at_most_once_unless_it_opts_out() {
    for start in [Policy::inherit(), Policy::new()] {
        for (later, charges) in [
            (start.retention(WEEK), 1),
            (start.on_crash(OnCrash::Refuse), 1),
            (start.on_crash(OnCrash::Rerun).on_crash(OnCrash::Refuse), 1),
            (start.on_crash(OnCrash::Rerun), 2),
        ] {
            for operation in everywhere(start.at_most_once(), later) {
                assert_eq!(charges_after_an_error(&operation).await, charges, "{later:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_policy_cannot_run_unprotected_under_at_most_once() {
    let operation = configure(&[Policy::new().at_most_once()], &[Policy::new().on_outage(OnOutage::RunUnprotected)]);
    let refused = operation.key("order").run(async |_| Ok::<_, Error>(())).await;
    assert_eq!(refused.expect_err("a contradiction").kind(), ErrorKind::Config);
}

#[tokio::test(start_paused = true)]
async fn nothing_undoes_discard_result() {
    for start in [Policy::inherit(), Policy::new()] {
        let in_one_policy = configure(&[], &[start.discard_result().max_result(4096)]);
        for operation in everywhere(start.discard_result(), start.max_result(4096)).iter().chain([&in_one_policy]) {
            assert_eq!(duplicate(operation).await, Err(ErrorKind::ResultNotKept));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_max_result_of_zero_discards_results_until_a_limit_is_set() {
    for start in [Policy::inherit(), Policy::new()] {
        for (later, expected) in [(start, Err(ErrorKind::ResultNotKept)), (start.max_result(4096), Ok(1))] {
            for operation in everywhere(start.max_result(0), later) {
                assert_eq!(duplicate(&operation).await, expected);
            }
        }
    }
}

#[test]
fn each_setting_is_inherited_unless_it_is_set() {
    for outer in setters() {
        for inner in setters() {
            let nested = inner(Policy::inherit()).inherit_from(outer(Policy::inherit()));
            assert_eq!(values(nested.inherit_from(Policy::new())), values(inner(outer(Policy::new()))));
        }
    }
}

#[test]
fn a_new_policy_keeps_each_protection_that_it_does_not_set() {
    for (protect, relax) in PROTECTIONS {
        let earlier = protect(Policy::new());
        assert_ne!(values(earlier), values(Policy::new()));
        assert_eq!(values(Policy::new().inherit_from(earlier)), values(earlier));
        assert_eq!(values(relax(Policy::new()).inherit_from(earlier)), values(relax(Policy::new())));
    }
}

#[test]
fn a_new_policy_resets_every_other_setting() {
    for set in OTHERS {
        assert_ne!(values(set(Policy::new())), values(Policy::new()));
        assert_eq!(values(Policy::new().inherit_from(set(Policy::new()))), values(Policy::new()));
    }
}

fn any_policy() -> impl Strategy<Value = Policy> {
    let all = [setters(), vec![Policy::at_most_once, Policy::discard_result]].concat();
    let start = prop::sample::select(vec![Policy::new(), Policy::inherit()]);
    let calls = prop::collection::vec(prop::sample::select(all), 0..8);
    (start, calls).prop_map(|(start, calls)| calls.iter().fold(start, |policy, set| set(policy)))
}

proptest! {
    /// An operation and a layer combine their own policies first, and the engine's builder combines them in order.
    #[test]
    fn it_does_not_matter_which_policies_are_combined_first(a in any_policy(), b in any_policy(), c in any_policy()) {
        prop_assert_eq!(c.inherit_from(b).inherit_from(a), c.inherit_from(b.inherit_from(a)));
    }

    /// A layer passes its effective policy to its calls, which add it to the engine's again.
    #[test]
    fn adding_a_policy_twice_changes_nothing(earlier in any_policy(), later in any_policy()) {
        let effective = later.inherit_from(earlier);
        prop_assert_eq!(values(effective.inherit_from(earlier)), values(effective));
    }
}
