//! Properties of `next` over arbitrary sequences of replies.

use proptest::prelude::*;

use super::*;

const LEASE: Duration = Duration::from_secs(30);
const TTL: Duration = Duration::from_hours(1);
const FAILURES: [Reply; 3] = [Reply::TimedOut, Reply::Disconnected, Reply::Failed];

/// A choice among the replies that a step can get, and its latency in milliseconds.
type Event = (prop::sample::Index, u64);

fn first_state() -> impl Strategy<Value = State> {
    let kind = prop::sample::select(vec![Kind::Withdrawal, Kind::Release, Kind::Unknown, Kind::Result]);
    (kind, any::<bool>()).prop_map(|(kind, needs_confirmation)| {
        let now = Instant::now();
        State::new(kind, needs_confirmation, now, now + LEASE, TTL)
    })
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..5_u64, 0..20_000_u64]), 0..40)
}

/// Applies `events` until the write is done, and passes each transition to `check`.
fn play(mut state: State, events: &[Event], mut check: impl FnMut(State, Reply, State, Instant)) -> (State, Instant) {
    let mut now = state.began;
    for (choice, latency) in events {
        let replies = match state.step {
            Step::Send => [Reply::Accepted, Reply::Refused, Reply::Accepted],
            Step::Confirm => [Reply::Durable, Reply::NotYet, Reply::Changed],
            Step::Done => break,
        };
        let reply = *choice.get(&[replies, FAILURES].concat());
        now += state.pause + Duration::from_millis(*latency);
        let after = next(state, reply, now);
        check(state, reply, after, now);
        state = after;
    }
    (state, now)
}

/// Feeds `reply` to the state machine until the write is done, and returns the end time and the number of steps.
fn finish((mut state, mut now): (State, Instant), reply: impl Fn(Step) -> Reply) -> (Instant, u32) {
    let mut steps = 0;
    while state.step != Step::Done {
        now += state.pause;
        state = next(state, reply(state.step), now);
        steps += 1;
        assert!(steps < 5000, "{state:?}");
    }
    (now, steps)
}

#[test]
fn a_shutdown_waits_until_a_withdrawal_has_found_its_claim_or_missed_it_twice() {
    let now = Instant::now();
    let delays_shutdown = |replies: &[Reply]| {
        let first = State::new(Kind::Withdrawal, true, now, now + LEASE, TTL);
        replies.iter().fold(first, |state, reply| next(state, *reply, now)).delays_shutdown()
    };
    assert!(delays_shutdown(&[Reply::Failed, Reply::Refused]));
    assert!(delays_shutdown(&[Reply::Refused, Reply::Failed, Reply::TimedOut]));
    assert!(!delays_shutdown(&[Reply::Refused, Reply::Failed, Reply::Refused]));
    assert!(!delays_shutdown(&[Reply::Accepted]));
}

proptest! {
    #[test]
    fn a_failure_never_ends_an_outcome_while_its_record_exists(state in first_state(), events in events()) {
        play(state, &events, |before, reply, after, _| {
            if FAILURES.contains(&reply) && !before.is_repeated_withdrawal() {
                assert_eq!(after.step, Step::Send, "{before:?} {reply:?}");
                assert!(after.pause <= LONGEST_PAUSE);
            }
        });
    }

    #[test]
    fn only_the_confirmation_of_a_write_follows_without_a_pause(state in first_state(), events in events()) {
        play(state, &events, |before, reply, after, _| {
            if after.step != Step::Done && after.pause.is_zero() {
                assert_eq!((before.step, after.step), (Step::Send, Step::Confirm), "{before:?} {reply:?}");
            }
            assert!(after.step != Step::Confirm || (after.needs_confirmation && after.kind != Kind::Withdrawal));
        });
    }

    #[test]
    fn an_unconfirmed_outcome_is_repeated_during_its_lease(state in first_state(), events in events()) {
        play(state, &events, |before, reply, after, now| {
            let is_unconfirmed = before.needs_confirmation && matches!(reply, Reply::Accepted | Reply::NotYet);
            if is_unconfirmed && now + LONGEST_PAUSE < before.lease_deadline {
                assert_ne!(after.step, Step::Done, "{before:?} {reply:?}");
            }
        });
    }

    #[test]
    fn a_result_counts_as_recorded_after_its_last_reply_accepted_it(state in first_state(), events in events()) {
        let mut is_accepted = false;
        play(state, &events, |_, reply, after, _| {
            is_accepted = reply == Reply::Accepted || (is_accepted && reply != Reply::Refused);
            assert!(after.kind != Kind::Result || after.is_recorded == is_accepted);
        });
    }

    #[test]
    fn a_healthy_store_finishes_an_outcome_in_two_steps(state in first_state(), events in events()) {
        let healthy = |step| if step == Step::Send { Reply::Accepted } else { Reply::Durable };
        let (_, steps) = finish(play(state, &events, |_, _, _, _| {}), healthy);
        prop_assert!(steps <= 2 || (state.kind == Kind::Withdrawal && state.needs_confirmation));
    }

    #[test]
    fn a_deferred_write_ends_with_its_lease_if_the_store_replies(
        state in first_state(),
        events in events(),
        sent in prop::sample::select(vec![Reply::Accepted, Reply::Refused]),
        confirmed in prop::sample::select(vec![Reply::NotYet, Reply::Changed, Reply::Failed]),
    ) {
        let played = play(state, &events, |_, _, _, _| {});
        let (ended, _) = finish(played, |step| if step == Step::Send { sent } else { confirmed });
        prop_assert!(ended <= played.1.max(state.lease_deadline) + played.0.pause + 2 * LONGEST_PAUSE);
    }

    #[test]
    fn an_outage_ends_a_write_when_its_record_has_expired(state in first_state()) {
        let (ended, _) = finish((state, state.began), |_| Reply::Failed);
        prop_assert!((TTL.saturating_sub(LONGEST_PAUSE)..TTL).contains(&(ended - state.began)));
    }
}
