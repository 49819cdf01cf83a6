//! Small histories of one key. Times are in seconds, and call `n` runs on worker `n`.

use super::*;
use crate::journal::LEASE;

const KEY: u32 = 7;
const SLOT: usize = 70;

fn id(number: u32) -> CallId {
    CallId { key: KEY, number }
}

fn event(number: u32, at: Time, step: Step) -> Event {
    Event { at: at * SECOND, worker: number as usize, call: id(number), step }
}

/// A call that performs its side effect at `start` and, unless it crashes, stores its result at `end`.
fn runs(number: u32, start: Time, end: Option<Time>, takeover: bool) -> Vec<Event> {
    let effect = Step::Effect { fence: number.into(), attempt: 1, takeover, identity: String::new() };
    let mut events = vec![event(number, start, Step::Called), event(number, start, effect)];
    if let Some(end) = end {
        events.push(event(number, end, Step::Finished));
        events.extend(replays(number, end, id(number)));
    }
    events
}

fn replays(number: u32, at: Time, of: CallId) -> Vec<Event> {
    vec![event(number, at, Step::Returned(Reply::Stored { of }))]
}

fn fault(harm: Harm, reach: Reach, start: Time) -> Fault {
    let end = (start + 1) * SECOND;
    Fault { kind: Kind::Partition, reach, harm, start: start * SECOND, restored: end, end }
}

fn history(setup: Setup, calls: &[Vec<Event>], fault: Fault) -> History {
    let mut history = History::new(setup, LEASE, calls.concat().into_iter().map(Entry::Event).collect(), vec![fault]);
    history.slots.insert(KEY, SLOT);
    history
}

/// Returns each anomaly and whether it is explained.
fn check(setup: Setup, calls: &[Vec<Event>], fault: Fault) -> Vec<(Anomaly, bool)> {
    history(setup, calls, fault).check().iter().map(|finding| (finding.anomaly, finding.cause.is_some())).collect()
}

#[test]
fn a_takeover_needs_a_fault_that_interrupted_the_first_call() {
    let calls = [runs(0, 10, None, false), runs(1, 13, Some(13), true)];
    for (harm, worker, start, explained) in [
        (Harm::Interrupts, 0, 10, true),
        (Harm::Interrupts, 1, 10, false),
        (Harm::Interrupts, 0, 5, false),
        (Harm::Interrupts, 0, 14, false),
        (Harm::None, 0, 10, false),
    ] {
        let found = check(Setup::Redis, &calls, fault(harm, Reach::Worker(worker), start));
        assert_eq!(found, [(Anomaly::Takeover, explained)], "{harm:?} on worker {worker} at {start}");
    }
}

#[test]
fn a_silent_or_early_takeover_needs_data_loss() {
    for second in [runs(1, 13, Some(13), false), runs(1, 11, Some(11), true)] {
        let calls = [runs(0, 10, None, false), second];
        for (harm, explained) in [(Harm::Interrupts, false), (Harm::LosesAll, true)] {
            assert_eq!(check(Setup::Redis, &calls, fault(harm, Reach::All, 10)), [(Anomaly::LostClaim, explained)]);
        }
    }
}

#[test]
fn a_failover_explains_only_recent_unreplicated_results_of_its_shard() {
    let calls = [runs(0, 10, Some(10), false), runs(1, 30, Some(30), false)];
    for (setup, slot, start, explained) in [
        (Setup::Cluster, SLOT, 10, true),
        (Setup::Cluster, SLOT + 1, 10, false),
        (Setup::Cluster, SLOT, 5, false),
        (Setup::Cluster, SLOT, 20, false),
        (Setup::ClusterReplicated, SLOT, 10, false),
    ] {
        let found = check(setup, &calls, fault(Harm::LosesUnreplicated, Reach::Slots([slot].into()), start));
        assert_eq!(found, [(Anomaly::LostResult, explained)], "{setup}, slot {slot} at {start}");
    }
}

#[test]
fn one_restart_explains_one_loss() {
    let calls = [runs(0, 10, Some(10), false), runs(1, 30, Some(30), false), runs(2, 50, Some(50), false)];
    for (start, explained) in [(20, [true, false]), (40, [false, true])] {
        let found = check(Setup::Redis, &calls, fault(Harm::LosesAll, Reach::All, start));
        assert_eq!(found, explained.map(|explained| (Anomaly::LostResult, explained)));
    }
}

#[test]
fn a_frozen_worker_must_not_overwrite_its_successors_result() {
    let calls = [runs(0, 10, Some(15), false), runs(1, 13, Some(13), true)];
    assert_eq!(check(Setup::Redis, &calls, fault(Harm::Interrupts, Reach::All, 10)), [(Anomaly::LostResult, false)]);
}

#[test]
fn no_fault_explains_a_wrong_reply() {
    let after =
        |reply| check(Setup::Redis, &[runs(0, 10, Some(12), false), reply], fault(Harm::LosesAll, Reach::All, 10));
    assert_eq!(after(replays(1, 13, id(0))), []);
    assert_eq!(after(replays(1, 11, id(0))), [(Anomaly::WrongReplay, false)]);
    assert_eq!(after(replays(1, 13, CallId { key: KEY + 1, number: 0 })), [(Anomaly::WrongReplay, false)]);
    let mismatch = event(1, 13, Step::Returned(Reply::Unexpected("mismatch".into())));
    assert_eq!(after(vec![mismatch]), [(Anomaly::UnexpectedError, false)]);
}

#[test]
fn exactly_the_acknowledged_transaction_commits() {
    let calls = [runs(0, 10, None, false), runs(1, 13, Some(13), true)];
    let mut history = history(Setup::Tx, &calls, fault(Harm::Interrupts, Reach::All, 10));
    for (committed, anomaly) in
        [(vec![1], None), (vec![0, 1], Some(Anomaly::Takeover)), (vec![], Some(Anomaly::WrongReplay))]
    {
        history.committed = Some(committed.into_iter().collect());
        assert_eq!(history.check(), anomaly.map(|anomaly| Finding { key: KEY, anomaly, cause: None }).as_slice());
    }
}

#[test]
fn a_timeline_interleaves_calls_and_faults() {
    let history = history(Setup::Redis, &[runs(0, 10, Some(13), false)], fault(Harm::None, Reach::Worker(0), 11));
    let timeline = history.timeline(KEY, 10 * SECOND);
    assert_eq!(timeline[2], "    1000 ms  -- Partition (worker 0) starts");
    assert_eq!(timeline[4], "    3000 ms  worker 0, call 0: Finished");
}

#[test]
fn a_changed_identity_needs_a_fault_that_interrupted_the_loser_of_a_race() {
    let mut moved = runs(1, 13, Some(13), true);
    moved[1].step = Step::Effect { fence: 1, attempt: 1, takeover: true, identity: "renamed".into() };
    for (called, reach, explained) in [(10, Reach::All, true), (11, Reach::All, false), (10, Reach::Worker(0), false)] {
        let calls = [runs(0, 10, None, false), vec![event(2, called, Step::Called)], moved.clone()];
        let found = check(Setup::Migration, &calls, fault(Harm::Interrupts, reach, 10));
        assert_eq!(found, [(Anomaly::Relocated, explained), (Anomaly::Takeover, true)]);
    }
}

#[test]
fn a_live_worker_is_excused_only_by_a_long_outage() {
    let unconfirmed =
        vec![event(0, 11, Step::Finished), event(0, 11, Step::Returned(Reply::Unconfirmed { of: id(0) }))];
    let calls = [runs(0, 10, None, false), unconfirmed, runs(1, 40, Some(40), true)];
    let failover = Fault { end: 30 * SECOND, ..fault(Harm::LosesUnreplicated, Reach::All, 10) };
    let brief = |start| fault(Harm::Interrupts, Reach::Worker(0), start);
    let kill = |start| Fault { kind: Kind::KillWorker, ..brief(start) };
    for (others, cause) in [
        (vec![], None),
        (vec![brief(10), brief(11)], None),
        (vec![brief(14), brief(18)], None),
        (vec![brief(14), brief(12)], Some(Kind::Partition)),
        (vec![kill(12)], Some(Kind::KillWorker)),
        (vec![kill(25)], None),
    ] {
        let mut history =
            History { lease: 10 * SECOND, ..history(Setup::SentinelReplicated, &calls, failover.clone()) };
        history.faults.extend(others);
        assert_eq!(history.check(), [Finding { key: KEY, anomaly: Anomaly::Takeover, cause }], "{:?}", history.faults);
    }
}

#[test]
fn a_dropped_call_explains_a_takeover_only_if_its_body_was_dropped() {
    for (reply, finished, explained) in
        [(Reply::Cancelled, false, true), (Reply::Cancelled, true, false), (Reply::Disconnected, false, false)]
    {
        let mut first = runs(0, 10, None, false);
        first.extend(finished.then(|| event(0, 10, Step::Finished)));
        first.push(event(0, 10, Step::Returned(reply)));
        let found = check(Setup::Redis, &[first, runs(1, 13, Some(13), true)], fault(Harm::None, Reach::All, 10));
        assert_eq!(found, [(Anomaly::Takeover, explained)]);
    }
}

#[test]
fn only_bodies_and_abandoned_claims_count_as_attempts() {
    let third = |takeover| Step::Effect { fence: 3, attempt: 3, takeover, identity: String::new() };
    let withdrawn = Step::Returned(Reply::NotDurable);
    let exhausted = Step::Returned(Reply::Exhausted);
    for (earlier, at, last, anomaly) in [
        (&withdrawn, 20, third(false), Some(Anomaly::PhantomAttempt)),
        (&withdrawn, 20, third(true), Some(Anomaly::PhantomCrash)),
        (&Step::Declined, 11, third(false), None),
        (&withdrawn, 11, exhausted.clone(), Some(Anomaly::PhantomAttempt)),
        (&withdrawn, 20, exhausted.clone(), None),
        (&Step::Declined, 11, exhausted, None),
    ] {
        let calls = [vec![event(0, 10, earlier.clone()), event(1, 10, earlier.clone()), event(2, at, last)]];
        let found = check(Setup::Redis, &calls, fault(Harm::LosesAll, Reach::All, 10));
        assert_eq!(found, anomaly.map(|anomaly| (anomaly, false)).as_slice(), "{calls:?}");
    }
}

#[test]
fn a_live_worker_stores_its_result_after_an_outage_unless_a_duplicate_comes_first() {
    let outage = Fault { kind: Kind::LongOutage, end: 20 * SECOND, ..fault(Harm::Interrupts, Reach::Worker(0), 10) };
    let later = |kind, start| vec![Fault { kind, ..fault(Harm::Interrupts, Reach::Worker(0), start) }];
    let duplicate = |at, reply| vec![event(2, at, Step::Called), event(2, at, Step::Returned(reply))];
    for (rival, taken_over, others, anomaly) in [
        (vec![], 30, vec![], Anomaly::DroppedResult),
        (vec![], 22, vec![], Anomaly::Takeover),
        (duplicate(10, Reply::Failed("conflict".into())), 30, vec![], Anomaly::DroppedResult),
        (duplicate(15, Reply::Declined), 30, vec![], Anomaly::Takeover),
        (vec![], 26, later(Kind::Stall, 22), Anomaly::Takeover),
        (vec![], 30, later(Kind::Stall, 28), Anomaly::DroppedResult),
        (vec![], 30, later(Kind::KillWorker, 18), Anomaly::Takeover),
        (vec![], 30, later(Kind::KillWorker, 26), Anomaly::DroppedResult),
    ] {
        let finished = vec![event(0, 11, Step::Finished)];
        let calls = [runs(0, 10, None, false), finished, rival, runs(1, taken_over, Some(taken_over), true)];
        let mut history = history(Setup::RedisAof, &calls, Fault { restored: outage.end, ..outage.clone() });
        history.faults.extend(others);
        let cause = (anomaly == Anomaly::Takeover).then_some(Kind::LongOutage);
        assert_eq!(history.check(), [Finding { key: KEY, anomaly, cause }], "{calls:?}, {:?}", history.faults);
    }
}

#[test]
fn a_burst_does_not_explain_a_key_that_looks_crashed_although_nothing_ran() {
    let failed = vec![event(0, 10, Step::Called), event(0, 11, Step::Returned(Reply::Failed("timeout".into())))];
    for (kind, harm, start, taken_over, explained) in [
        (Kind::Burst, Harm::None, 10, 13, false),
        (Kind::Stall, Harm::Interrupts, 10, 30, false),
        (Kind::Stall, Harm::Interrupts, 10, 13, true),
        (Kind::LongOutage, Harm::Interrupts, 10, 30, false),
        (Kind::KillWorker, Harm::Interrupts, 12, 30, true),
        (Kind::KillWorker, Harm::Interrupts, 20, 30, false),
        (Kind::Partition, Harm::Interrupts, 10, 30, true),
        (Kind::Partition, Harm::Interrupts, 12, 30, false),
        (Kind::LaggingFailover, Harm::LosesUnreplicated, 12, 30, true),
    ] {
        let calls = [failed.clone(), runs(1, taken_over, Some(taken_over), true)];
        let found = check(Setup::Sentinel, &calls, Fault { kind, ..fault(harm, Reach::Worker(0), start) });
        assert_eq!(found, [(Anomaly::PhantomCrash, explained)], "{kind:?} at {start}, taken over at {taken_over}");
    }
}

#[test]
fn only_a_stall_longer_than_the_lease_explains_a_claim_that_arrives_after_its_withdrawal() {
    let failed = vec![event(0, 10, Step::Called), event(0, 11, Step::Returned(Reply::Failed("timeout".into())))];
    for (worker, start, length, explained) in
        [(0, 10, LEASE + 1, true), (0, 10, LEASE, false), (1, 10, LEASE + 1, false), (0, 20, LEASE + 1, false)]
    {
        let end = start * SECOND + length;
        let stall = Fault { kind: Kind::Stall, end, ..fault(Harm::Interrupts, Reach::Worker(worker), start) };
        let found = check(Setup::Redis, &[failed.clone(), runs(1, 30, Some(30), true)], stall);
        assert_eq!(found, [(Anomaly::PhantomCrash, explained)], "worker {worker} for {length} from {start}");
    }
}

#[test]
fn a_fault_of_one_shard_explains_no_store_error_on_another() {
    // The HTTP layer gets the odd keys.
    let call = CallId { key: 9, number: 0 };
    let steps = [(10, Step::Called), (11, Step::Returned(Reply::StoreError(String::new())))];
    let failed = [steps.map(|(at, step)| Event { call, ..event(0, at, step) }).into()];
    let on_slot = |slot, start| fault(Harm::Interrupts, Reach::Slots([slot].into()), start);
    for (shard_fault, stricken_worker, is_found) in [
        (on_slot(SLOT + 1, 10), 1, true),
        (on_slot(SLOT + 1, 10), 0, false),
        (on_slot(SLOT + 1, 20), 1, false),
        (on_slot(SLOT, 10), 1, false),
    ] {
        let mut history = history(Setup::Cluster, &failed, shard_fault);
        history.slots.insert(call.key, SLOT);
        history.faults.push(fault(Harm::Interrupts, Reach::Worker(stricken_worker), 10));
        let finding = Finding { key: call.key, anomaly: Anomaly::CollateralFailure, cause: None };
        assert_eq!(history.check(), is_found.then_some(finding).into_iter().collect::<Vec<_>>());
    }
}

#[test]
fn the_stalled_share_of_a_run_leaves_out_injected_freezes() {
    let stall = |worker, start, end| Entry::Stall { worker, start: start * SECOND, end: end * SECOND };
    let freeze = Fault { kind: Kind::FreezeWorker, end: 40 * SECOND, ..fault(Harm::Interrupts, Reach::Worker(0), 10) };
    let stalls = vec![stall(0, 7, 43), stall(0, 60, 84), stall(1, 10, 40)];
    let history = History::new(Setup::Redis, LEASE, stalls, vec![freeze]);
    assert_eq!(history.stalled_percent(100 * SECOND), 20);
}
