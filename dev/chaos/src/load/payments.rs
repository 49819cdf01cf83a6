//! The payments of a run: a steady load, samples of every scenario, and a final retry of each payment.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::{BATCH, retry};
use crate::error::Error;
use crate::fleet::{Fleet, WORKERS};
use crate::journal::{Reply, SECOND, Time, now};
use crate::payment::{Operation, Scenario};
use crate::service::Work;

/// How often the steady load starts a charge and a refund. CI has little CPU time to spare for more.
const INTERVAL: Time = SECOND;
/// How long [`sample`] gives its requests to reach the provider. The late ones have not timed out by then.
const LEAD: Duration = Duration::from_millis(500);

/// Delivers charges and refunds until the sender of `stop` is dropped.
pub(crate) fn steady(fleet: &Fleet, mut rng: StdRng, stop: &Receiver<()>) -> Result<(), Error> {
    let mut due = BTreeSet::new();
    let mut next_key = now();
    while stop.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
        next_key = next_key.max(fleet.last_stall()? + SECOND);
        while next_key <= now() {
            // The duplicates race with the original, arrive while a late request is in flight, and follow the job.
            let delays = [0, 1, rng.random_range(SECOND..3 * SECOND), rng.random_range(5 * SECOND..15 * SECOND)];
            for key in fleet.new_charge_and_refund() {
                due.extend(delays.map(|delay| (next_key + delay, key)));
            }
            next_key += INTERVAL;
        }
        let later = due.split_off(&(now(), 0));
        for (_, key) in std::mem::replace(&mut due, later) {
            let scenario = Scenario::ALL[rng.random_range(0..Scenario::ALL.len())];
            fleet.deliver(rng.random_range(0..WORKERS), key, Work::Pay(scenario))?;
        }
    }
    Ok(())
}

/// Starts a charge and a refund for every scenario on `worker`, and returns while the slow ones are in flight.
///
/// The steady load would rarely have a request in flight on a worker that is about to be killed. These payments also
/// get no duplicate until the audit, so what happens to them does not depend on the seed or on a race.
pub(crate) fn sample(fleet: &Fleet, worker: usize) -> Result<(), Error> {
    if !fleet.setup.has_payments() {
        return Ok(());
    }
    for scenario in Scenario::ALL {
        for key in fleet.new_charge_and_refund() {
            fleet.deliver(worker, key, Work::Pay(scenario))?;
        }
    }
    thread::sleep(LEAD);
    Ok(())
}

/// Retries every payment, as the manual's job does for an open return. Stops at the first ones that reach no final
/// state, and returns them.
pub(crate) fn audit(fleet: &Fleet) -> Result<Vec<u32>, Error> {
    let all: Vec<_> = (0..WORKERS).cycle().zip(fleet.payments()).collect();
    for batch in all.chunks(BATCH) {
        let unsettled = retry(fleet, batch.to_vec(), Work::Pay(Scenario::Succeed), is_final)?;
        if !unsettled.is_empty() {
            return Ok(unsettled);
        }
    }
    Ok(Vec::new())
}

fn is_final(key: u32, reply: &Reply) -> bool {
    match reply {
        // With `max-attempts`, refusals can use up a key, which leaves nothing in doubt.
        Reply::Paid { .. } | Reply::Exhausted => true,
        // The charge has no `recover`, so it waits for an operator.
        Reply::Blocked => Operation::of(key) == Some(Operation::Charge),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::CallId;
    use crate::payment::FIRST_KEY;

    #[test]
    fn a_charge_may_stay_blocked_but_a_refund_must_be_settled() {
        for (reply, charge, refund) in [
            (Reply::Paid { of: CallId { key: 0, number: 0 } }, true, true),
            (Reply::Exhausted, true, true),
            (Reply::Blocked, true, false),
            (Reply::Declined, false, false),
            (Reply::Failed("conflict".into()), false, false),
        ] {
            assert_eq!((is_final(FIRST_KEY, &reply), is_final(FIRST_KEY + 1, &reply)), (charge, refund), "{reply:?}");
        }
    }
}
