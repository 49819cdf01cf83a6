//! Group commit: calls of `idem_swap` that wait for a connection share one statement.
//!
//! A request waits for its permits like any other, and is listed meanwhile. The request that gets a connection is the
//! *leader*, and takes listed requests along as its *followers*. There is no timer, so a request that finds a free
//! connection and nobody waiting is sent exactly as without group commit.
//!
//! A member that a batch has certainly not applied is [`Returned`], and is then sent alone. Each error of the server
//! therefore reaches only the request that causes it.

mod members;

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{error, fmt};

use bytes::Bytes;
use idem_core::store::StoreError;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;

use self::members::Candidate;
use super::admission::Priority;
use super::statement::{Caller, Reply, Request, Statement};
use crate::error::PostgresError;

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
    runtime: runtime::Id,
    /// Dropping this tells the request that a leader has taken it, so that it stops waiting for permits.
    _listed: oneshot::Sender<()>,
}

/// How the wait of a request has ended.
pub(super) enum Turn<T> {
    /// No batch has the request, and it holds the result of its own admission.
    Own(T),
    /// A leader has taken the request, and will send this reply.
    Taken(oneshot::Receiver<Reply>),
}

impl Group {
    /// Returns whether a call of `idem_swap` may be part of a batch.
    pub(super) fn accepts(statement: &Statement) -> bool {
        members::may_share(size(statement))
    }

    /// Waits until `admit` finishes, or until a leader has taken `statement`.
    ///
    /// # Cancellation
    ///
    /// Dropping the future unlists the request. If a leader has already taken it, it may still be applied.
    pub(super) async fn wait<F: Future>(&self, statement: &Statement, admit: F) -> Turn<F::Output> {
        let mut admit = pin!(admit);
        tokio::select! {
            biased;
            admitted = &mut admit => return Turn::Own(admitted),
            () = ready(()) => {}
        }

        let (caller, reply) = oneshot::channel();
        let (listed, taken) = oneshot::channel();
        let request = Request { statement: statement.clone(), caller };
        let listing = self.list(Waiter { request, runtime: Handle::current().id(), _listed: listed });
        let admitted = tokio::select! {
            biased;
            _ = taken => None,
            admitted = &mut admit => Some(admitted),
        };
        // The list decides if both happen at once. In particular, a claim that a leader has taken is never shed,
        // because the engine would then assume that it was not sent.
        if let Some(admitted) = admitted
            && listing.remove()
        {
            return Turn::Own(admitted);
        }
        Turn::Taken(reply)
    }

    /// Returns the statement for `leader` and the followers that it can take. Call this with a connection in hand, so
    /// that requests can be shed or cancelled until they are sent.
    pub(super) fn gather(self: Arc<Self>, leader: Request) -> (Statement, Callers) {
        let mut members = self.take_followers(&leader.statement);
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
        for Request { statement, caller } in members {
            for (array, param) in batch.arrays.iter_mut().zip(statement.params) {
                array.push(param);
            }
            callers.push(caller);
        }
        (batch, Callers::Many(callers, self))
    }

    fn take_followers(&self, leader: &Statement) -> Vec<Request> {
        let mut waiting = self.waiting();
        let same_priority = waiting.range((leader.priority, 0)..=(leader.priority, u64::MAX));
        let candidates =
            same_priority.map(|(ticket, waiter)| (*ticket, candidate(&waiter.request.statement, waiter.runtime)));
        let chosen = members::choose(&candidate(leader, Handle::current().id()), candidates);
        chosen.iter().filter_map(|ticket| waiting.remove(ticket)).map(|waiter| waiter.request).collect()
    }

    fn list(&self, waiter: Waiter) -> Listing<'_> {
        let ticket = (waiter.request.statement.priority, self.next_ticket.fetch_add(1, Ordering::Relaxed));
        self.waiting().insert(ticket, waiter);
        Listing { group: self, ticket }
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

/// Unlists a request when it is dropped.
struct Listing<'a> {
    group: &'a Group,
    ticket: Ticket,
}

impl Listing<'_> {
    /// Unlists the request. Returns `false` if a leader has taken it.
    fn remove(&self) -> bool {
        self.group.waiting().remove(&self.ticket).is_some()
    }
}

impl Drop for Listing<'_> {
    fn drop(&mut self) {
        self.remove();
    }
}

/// The callers that wait for one statement.
pub(super) enum Callers {
    One(Caller),
    /// The members of a batch, in the order of its rows.
    Many(Vec<Caller>, Arc<Group>),
}

impl Callers {
    /// Waits until every caller has stopped waiting.
    pub(super) async fn closed(&mut self) {
        match self {
            Self::One(caller) => caller.closed().await,
            Self::Many(callers, _) => {
                for caller in callers {
                    caller.closed().await;
                }
            }
        }
    }

    /// Delivers the rows of a statement that has committed, or the error of one that has rolled back.
    pub(super) fn reply(self, result: Result<Vec<Vec<u8>>, PostgresError>) {
        let (callers, group) = match self {
            Self::One(caller) => return drop(caller.send(result.map_err(PostgresError::uncommitted))),
            Self::Many(callers, group) => (callers, group),
        };
        if result.as_ref().is_ok_and(Vec::is_empty) {
            group.needs_transaction.store(true, Ordering::Relaxed);
        }
        let mut rows = result.unwrap_or_default().into_iter();
        for caller in callers {
            let reply = rows.next().map(|row| vec![row]).ok_or_else(|| StoreError::Unavailable(Returned.into()));
            drop(caller.send(reply));
        }
    }

    /// Reports a lost connection. The statement may have committed, so no member is sent again: a later "not sent"
    /// would keep the engine from withdrawing its claim.
    pub(super) fn disconnect(self, error: &PostgresError) {
        let callers = match self {
            Self::One(caller) => vec![caller],
            Self::Many(callers, _) => callers,
        };
        for caller in callers {
            drop(caller.send(Err(StoreError::Ambiguous(error.clone().into()))));
        }
    }
}

/// A batch has rolled back, or has ended before it reached this member.
#[derive(Debug)]
pub(super) struct Returned;

impl fmt::Display for Returned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a group commit did not apply the request")
    }
}

impl error::Error for Returned {}

fn candidate(statement: &Statement, runtime: runtime::Id) -> Candidate<'_, runtime::Id> {
    Candidate { key: key(statement), bytes: size(statement), runtime }
}

/// Returns the identity, which is the first argument of `idem_swap`.
fn key(statement: &Statement) -> &[u8] {
    &statement.params[0]
}

fn size(statement: &Statement) -> usize {
    statement.params.iter().map(Bytes::len).sum()
}
