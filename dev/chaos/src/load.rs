//! The calls of a run: a steady load, recovery probes, and a final duplicate of every key.

pub(super) mod payments;

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::fleet::{Fleet, WORKERS};
use super::journal::{CallId, Reply, SECOND, Time, now};
use super::options::Choice;
use super::service::Work;
use crate::error::Error;

/// How long workers may take to serve calls again after a fault or a stall, once abandoned leases have expired.
const RECOVERY: Time = 20 * SECOND;
/// The limit even if stalls continue.
const MAX_RECOVERY: Time = 300 * SECOND;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Enough keys per worker to reach every shard of a cluster, almost always.
const PROBES: usize = 12;
/// Enough calls that those of one shard outnumber the requests that an engine has in flight at first.
const CROWD: usize = 300;
/// How many keys an audit sends at once.
const BATCH: usize = 150;
/// How long before a fault [`straddle`] starts its calls.
pub(super) const LEAD: Duration = Duration::from_millis(400);

/// Delivers `rate` calls per second until the sender of `stop` is dropped.
pub(super) fn steady(
    fleet: &Fleet,
    rate: u32,
    body_ms: Option<u64>,
    mut rng: StdRng,
    stop: &Receiver<()>,
) -> Result<(), Error> {
    let lease = fleet.options.lease();
    let mut due = BTreeSet::new();
    let mut next_key = now();
    while stop.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
        // New keys pause after a stall, so that a slow host does not fall further and further behind.
        next_key = next_key.max(fleet.last_stall()? + SECOND);
        while next_key <= now() {
            // The duplicates race with the original, arrive just after its first lease, and arrive much later.
            let delays = [0, 1, rng.random_range(lease..lease + SECOND), rng.random_range(2..15 * SECOND)];
            let key = fleet.new_key();
            due.extend(delays.map(|delay| (next_key + delay, key)));
            next_key += 4 * SECOND / Time::from(rate);
        }
        let later = due.split_off(&(now(), 0));
        for (_, key) in std::mem::replace(&mut due, later) {
            let work = match rng.random_range(0..10) {
                0 => Work::Decline,
                // This body keeps its claim only if the lease is renewed.
                1 => Work::Take((lease + SECOND).unsigned_abs() / 1000),
                2..=4 => Work::Take(1000),
                5 if fleet.options.has(Choice::Cancel) => Work::Cancel(rng.random_range(1..=5)),
                _ => Work::Take(5),
            };
            fleet.deliver(rng.random_range(0..WORKERS), key, body_ms.map_or(work, Work::Take))?;
        }
    }
    Ok(())
}

/// Starts calls whose bodies finish just after the next fault has begun.
///
/// Their keys get no duplicate until the audit, so no takeover can excuse a result that was not stored.
pub(super) fn straddle(fleet: &Fleet) -> Result<(), Error> {
    for worker in (0..WORKERS).flat_map(|worker| [worker; 4]) {
        fleet.deliver(worker, fleet.new_key(), Work::Take(700))?;
    }
    thread::sleep(LEAD);
    Ok(())
}

/// Starts many calls on `worker`, whose bodies finish during the next fault.
pub(super) fn crowd(fleet: &Fleet, worker: usize) -> Result<(), Error> {
    for _ in 0..CROWD {
        fleet.deliver(worker, fleet.new_key(), Work::Take(1500))?;
        // A burst would raise the engine's limit on requests in flight.
        thread::sleep(Duration::from_millis(3));
    }
    Ok(())
}

/// Sends new keys to every worker, and returns those that are not served in time.
///
/// While a replica is missing (`degraded`), `NotDurable` also shows that a worker has found the new primary.
pub(super) fn probe(fleet: &Fleet, degraded: bool) -> Result<Vec<u32>, Error> {
    let probes = (0..WORKERS * PROBES).map(|index| (index % WORKERS, fleet.new_key()));
    unserved(fleet, probes.collect(), degraded)
}

/// Duplicates every key, which reveals each lost result. Stops at the first keys that stay blocked and returns them.
pub(super) fn audit(fleet: &Fleet) -> Result<Vec<u32>, Error> {
    let all: Vec<_> = (0..WORKERS).cycle().zip(0..fleet.keys()).collect();
    for batch in all.chunks(BATCH) {
        let blocked = unserved(fleet, batch.to_vec(), false)?;
        if !blocked.is_empty() {
            return Ok(blocked);
        }
    }
    Ok(Vec::new())
}

/// Retries each key on its worker until it returns a stored result or is exhausted, and returns the keys that never do.
fn unserved(fleet: &Fleet, pending: Vec<(usize, u32)>, degraded: bool) -> Result<Vec<u32>, Error> {
    retry(fleet, pending, Work::Take(0), |_, reply| match reply {
        Reply::Stored { .. } | Reply::Exhausted => true,
        Reply::NotDurable => degraded,
        _ => false,
    })
}

/// Retries each key on its worker until its reply `is_final`, and returns the keys that run out of time.
fn retry(
    fleet: &Fleet,
    mut pending: Vec<(usize, u32)>,
    work: Work,
    is_final: impl Fn(u32, &Reply) -> bool,
) -> Result<Vec<u32>, Error> {
    let start = now();
    loop {
        let calls = pending.iter().map(|&(worker, key)| fleet.deliver(worker, key, work));
        let mut replies = await_replies(fleet, &calls.collect::<Result<Vec<_>, _>>()?)?.into_iter();
        pending.retain(|&(_, key)| replies.next().flatten().is_none_or(|reply| !is_final(key, &reply)));
        let deadline = (start.max(fleet.last_stall()?) + RECOVERY + fleet.options.lease()).min(start + MAX_RECOVERY);
        if pending.is_empty() || now() > deadline {
            return Ok(pending.into_iter().map(|(_, key)| key).collect());
        }
        thread::sleep(RETRY_DELAY);
    }
}

/// Waits for a limited time, because a killed worker never replies.
fn await_replies(fleet: &Fleet, calls: &[CallId]) -> Result<Vec<Option<Reply>>, Error> {
    let deadline = now() + RECOVERY / 4;
    loop {
        thread::sleep(Duration::from_millis(50));
        let replies = fleet.replies(calls)?;
        if replies.iter().all(Option::is_some) || now() > deadline {
            return Ok(replies);
        }
    }
}
