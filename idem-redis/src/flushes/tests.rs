use super::Presence::{Absent, Present, Unknown};
use super::*;

const HOUR: Duration = Duration::from_hours(1);

fn info(run_id: &str, flushdb: u64) -> Info {
    Info(format!("run_id:{run_id}\ntotal_commands_processed:100\ncmdstat_flushdb:calls={flushdb},usec=1"))
}

/// Returns a detector that has seen one `FLUSHDB` on the server `a`, and has a witness for each of `hours`.
fn with_witnesses(hours: &[u32]) -> Flushes {
    let flushes = Flushes::default();
    assert!(!poll(&flushes, &info("a", 1), &[]));
    for &hours in hours {
        flushes.offer(&hours.to_string(), HOUR * hours, &info("a", 1));
    }
    flushes
}

fn poll(flushes: &Flushes, info: &Info, found: &[Presence]) -> bool {
    flushes.end_poll(&flushes.begin_poll(), info, found)
}

fn keys(flushes: &Flushes) -> Vec<String> {
    flushes.begin_poll().keys().map(str::to_owned).collect()
}

/// Makes the first witness look as if it had only `left` to live.
fn age(flushes: &Flushes, left: Duration) {
    flushes.state().witnesses[0].ttl = left;
}

#[test]
fn the_oldest_witness_that_was_checked_decides() {
    for (found, expected) in [
        ([Absent, Absent], true),
        ([Absent, Present(2 * HOUR)], true),
        ([Present(HOUR + Duration::from_secs(1)), Present(2 * HOUR)], true),
        ([Unknown, Absent], true),
        ([Present(HOUR), Absent], false),
        ([Present(HOUR / 2), Absent], false),
        ([Unknown, Unknown], false),
    ] {
        assert_eq!(poll(&with_witnesses(&[1, 2]), &info("a", 2), &found), expected);
    }
}

#[test]
fn a_missing_witness_needs_a_new_flush_on_the_same_server_process() {
    assert!(!poll(&with_witnesses(&[1]), &info("a", 1), &[Absent]));
    assert!(!poll(&with_witnesses(&[1]), &info("b", 2), &[Absent]));
    let flushall = Info(info("b", 0).0 + "\ncmdstat_flushall:calls=1");
    assert!(!poll(&with_witnesses(&[]), &flushall, &[]));
}

#[test]
fn a_flush_that_is_counted_one_poll_after_the_loss_is_detected_once() {
    for (later, expected) in [
        ([info("a", 2), info("a", 3)], [true, false]),
        ([info("a", 1), info("a", 2)], [false, false]),
        ([info("b", 2), info("b", 3)], [false, false]),
    ] {
        let flushes = with_witnesses(&[1]);
        assert!(!poll(&flushes, &info("a", 1), &[Absent]));
        assert_eq!(later.map(|info| poll(&flushes, &info, &[])), expected);
    }

    let flushes = with_witnesses(&[1]);
    assert!(poll(&flushes, &info("a", 2), &[Absent]));
    assert!(!poll(&flushes, &info("a", 3), &[]));
}

#[test]
fn a_witness_that_survives_a_restart_reveals_the_next_flush() {
    let flushes = with_witnesses(&[1]);
    assert!(!poll(&flushes, &info("b", 0), &[Present(HOUR)]));
    assert!(poll(&flushes, &info("b", 1), &[Absent]));
}

#[test]
fn a_record_that_would_not_last_until_the_next_poll_is_no_witness() {
    let flushes = with_witnesses(&[]);
    flushes.offer("short", Duration::from_secs(39), &info("a", 1));
    flushes.offer("long", Duration::from_secs(40), &info("a", 1));
    assert_eq!(keys(&flushes), ["long"]);
}

#[test]
fn a_witness_near_its_expiry_proves_nothing_and_is_replaced() {
    let flushes = with_witnesses(&[1]);
    age(&flushes, EXPIRY_MARGIN / 2);
    assert!(!poll(&flushes, &info("a", 2), &[Absent]));

    let flushes = with_witnesses(&[1, 2]);
    age(&flushes, EXPIRY_MARGIN / 2);
    flushes.offer("3", 3 * HOUR, &info("a", 1));
    assert_eq!(keys(&flushes), ["2", "3"]);
}

#[test]
fn the_first_and_the_longest_lived_record_are_witnesses_until_a_poll() {
    let flushes = with_witnesses(&[0, 2, 3, 5, 4, 1]);
    assert_eq!(keys(&flushes), ["2", "5"]);
    poll(&flushes, &info("a", 1), &[Present(2 * HOUR), Present(5 * HOUR)]);
    assert_eq!(keys(&flushes), ["5"]);

    poll(&flushes, &info("a", 1), &[Present(MIN_TTL / 2)]);
    flushes.offer("1", HOUR, &info("a", 1));
    assert_eq!(keys(&flushes), ["1"]);
}

#[test]
fn of_two_overlapping_polls_only_the_first_to_end_counts() {
    let flushes = with_witnesses(&[1]);
    let [early, late] = [flushes.begin_poll(), flushes.begin_poll()];
    flushes.offer("2", 2 * HOUR, &info("a", 1));
    assert!(flushes.end_poll(&late, &info("a", 2), &[Absent]));
    assert!(!flushes.end_poll(&early, &info("a", 1), &[Absent]));
    assert_eq!(keys(&flushes), ["2"]);
}

#[test]
fn a_completion_with_the_usual_retention_takes_no_lock() {
    let flushes = with_witnesses(&[2]);
    let state = flushes.state();
    flushes.offer("1", HOUR, &info("a", 1));
    assert_eq!(state.witnesses.len(), 1);
}
