//! Checks that a claim under which nothing ran does not count as an attempt.

use crate::journal::{Event, Reply, Step, Time};
use crate::options::MAX_ATTEMPTS;

/// Returns whether `event` shows more attempts than the `events` of its key account for.
pub(super) fn is_overcounted(event: &Event, events: &[Event], lease: Time) -> bool {
    let earlier = || events.iter().filter(|other| other.at <= event.at);
    let bodies = || earlier().filter(|other| matches!(other.step, Step::Effect { .. } | Step::Declined)).count();
    match event.step {
        // A claim that could not be withdrawn does count, but it makes every later attempt a takeover.
        Step::Effect { attempt, takeover: false, .. } => attempt as usize > bodies(),
        Step::Returned(Reply::Exhausted) => {
            // Each such claim holds the key for a lease.
            let age = earlier().map(|other| event.at - other.at).max().unwrap_or(0);
            let abandoned = usize::try_from(age / lease + 1).unwrap_or(0);
            bodies() + abandoned < MAX_ATTEMPTS.get() as usize
        }
        _ => false,
    }
}
