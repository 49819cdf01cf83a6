//! Group commit: calls of `idem_swap` that wait for a connection share one statement.
//!
//! A request waits for its permits like any other, and is listed meanwhile. The request that gets a connection is the
//! *leader*, and takes listed requests along as its *followers*. There is no timer, so a request that finds a free
//! connection and nobody waiting is sent exactly as without group commit.
//!
//! A member that a batch has certainly not applied is [`Returned`](super::statement::Returned), and is then sent alone.
//! Each error of the server therefore reaches only the request that causes it.

mod members;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::runtime;
use tokio::sync::oneshot;

use self::members::Candidate;
use super::admission::{Permits, Priority};
use super::statement::{Callers, Request, Statement, Waited};

/// Calls `idem_swap` for each position of the five arrays, and returns one row per call. `$6` is the
/// [tag](Statement::tag).
///
/// The recursion fixes the order of the calls. It stops early after 32 KiB of replies, and after 50 ms because
/// `lock_timeout` limits only a single wait. Above `READ COMMITTED`, where one serialization failure would undo every
/// call, it does not start.
const BATCH: &str = "
    WITH RECURSIVE step(n, reply, bytes) AS (
        SELECT 0, ''::bytea, 0 FROM pg_try_advisory_xact_lock_shared(encode($6, 'escape')::bigint)
        WHERE current_setting('transaction_isolation') = 'read committed'
        UNION ALL
        SELECT n + 1, idem_swap(($1::bytea[])[n + 1], ($2::bytea[])[n + 1], ($3::bytea[])[n + 1],
            ($4::bytea[])[n + 1], ($5::bytea[])[n + 1]), bytes + length(reply)
        FROM step WHERE n < cardinality($1::bytea[]) AND bytes + length(reply) < 32768
            AND (n = 0 OR clock_timestamp() < statement_timestamp() + interval '50 ms'))
    SELECT reply FROM step WHERE n > 0 ORDER BY n";

/// The place of a listed request. The number increases, so the requests of each priority sort from oldest to newest.
type Ticket = (Priority, u64);

/// The requests of one store that wait for a connection.
#[derive(Default)]
pub(super) struct Group {
    waiting: Mutex<BTreeMap<Ticket, Waiter>>,
    next_ticket: AtomicU64,
    /// Whether a batch has found that the default isolation level is above `READ COMMITTED`.
    needs_transaction: AtomicBool,
}

struct Waiter {
    request: Request,
    /// Dropping this tells the request's task to stop waiting for permits.
    _listed: oneshot::Sender<()>,
}

impl Group {
    /// Returns whether a call of `idem_swap` may be part of a batch.
    pub(super) fn accepts(statement: &Statement) -> bool {
        members::may_share(size(statement))
    }

    /// Lists `request` until the guard is dropped. The future waits for `admit`, unless a leader takes the request or
    /// the guard cancels it first.
    pub(super) fn list<F: Future<Output = Option<Permits>>>(
        self: &Arc<Self>,
        request: Request,
        admit: F,
    ) -> (Listed<'_>, impl Future<Output = Waited> + use<F>) {
        let ticket = (request.statement.priority, self.next_ticket.fetch_add(1, Ordering::Relaxed));
        let (listed, unlisted) = oneshot::channel();
        self.waiting().insert(ticket, Waiter { request, _listed: listed });
        let group = Arc::clone(self);
        let wait = async move {
            let permits = tokio::select! {
                biased;
                _ = unlisted => return Waited::Cancelled,
                permits = admit => permits,
            };
            // The list decides if both happen at once. In particular, a claim that a leader has taken is never shed,
            // because the engine would then assume that it was not sent.
            let waiter = group.waiting().remove(&ticket);
            waiter.map_or(Waited::Cancelled, |waiter| Waited::new(waiter.request, permits))
        };
        (Listed { group: self, ticket }, wait)
    }

    /// Notes the `rows` of a statement from [`gather`](Self::gather). There are none only if a batch did not start.
    pub(super) fn on_reply(&self, rows: &[Vec<u8>]) {
        if rows.is_empty() {
            self.needs_transaction.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the statement for `leader` and the followers that it can take. Call this with a connection in hand, so
    /// that requests can be shed or cancelled until they are sent.
    pub(super) fn gather(&self, leader: Request) -> (Statement, Callers) {
        let mut members = self.take_followers(&leader);
        if members.is_empty() {
            return (leader.statement, Callers::One(leader.caller));
        }
        let mut batch = Statement::new(BATCH, Vec::new(), leader.statement.priority);
        batch.arrays = vec![Vec::new(); leader.statement.params.len()];
        batch.in_transaction = leader.statement.in_transaction || self.needs_transaction.load(Ordering::Relaxed);
        batch.tag.clone_from(&leader.statement.tag);

        members.push(leader);
        // All processes lock rows in this order, so their batches cannot deadlock.
        members.sort_unstable_by(|a, b| key(&a.statement).cmp(key(&b.statement)));
        let mut callers = Vec::new();
        for Request { statement, caller, .. } in members {
            for (array, param) in batch.arrays.iter_mut().zip(statement.params) {
                array.push(param);
            }
            callers.push(caller);
        }
        (batch, Callers::Many(callers))
    }

    fn take_followers(&self, leader: &Request) -> Vec<Request> {
        let mut waiting = self.waiting();
        let priority = leader.statement.priority;
        let same_priority = waiting.range((priority, 0)..=(priority, u64::MAX));
        let candidates = same_priority.map(|(ticket, waiter)| (*ticket, candidate(&waiter.request)));
        let chosen = members::choose(&candidate(leader), candidates);
        chosen.iter().filter_map(|ticket| waiting.remove(ticket)).map(|waiter| waiter.request).collect()
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<Ticket, Waiter>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Omits the requests, which contain keys and results.
impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").finish_non_exhaustive()
    }
}

/// Cancels a listed request when it is dropped. If a leader has already taken the request, it may still be applied.
pub(super) struct Listed<'a> {
    group: &'a Group,
    ticket: Ticket,
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.group.waiting().remove(&self.ticket);
    }
}

fn candidate(request: &Request) -> Candidate<'_, runtime::Id> {
    Candidate { key: key(&request.statement), bytes: size(&request.statement), runtime: request.runtime }
}

/// Returns the identity, which is the first argument of `idem_swap`.
fn key(statement: &Statement) -> &[u8] {
    &statement.params[0]
}

fn size(statement: &Statement) -> usize {
    statement.params.iter().map(Bytes::len).sum()
}
