//! What happened in one simulation, as the callers, the servers and the provider saw it.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use idem_core::protocol::Status;
use idem_core::record::Token;
use idem_core::{Error, ErrorKind, Identity};

use super::provider::Response;
use super::service::FaultKind;
use super::store::{Reply, Request};

#[derive(Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    pub(super) exchanges: Vec<Exchange>,
    pub(super) pool_waits: Vec<PoolWait>,
    pub(super) keys: HashMap<Identity, Key>,
    /// Indexed by process.
    pub(super) exits: Vec<Exited>,
}

/// What happened to one key, in order.
#[derive(Default)]
pub(super) struct Key {
    pub(super) calls: Vec<usize>,
    pub(super) exchanges: Vec<usize>,
    pub(super) versions: Vec<Version>,
    pub(super) settlements: Vec<Settlement>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Exited {
    pub(super) has_happened: bool,
    /// When the process began to shut down or crashed. A pause can make that later than planned.
    pub(super) stopped_at: Duration,
    pub(super) at: Duration,
    /// What `Engine::shutdown` returned, or `None` after a crash.
    pub(super) unfinished: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Interactive,
    /// A call of a batch that is not nested.
    Item,
    /// The call whose body is a nested batch or a payout.
    Job,
    Nested,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) index: usize,
    pub(super) identity: Identity,
    pub(super) operation: usize,
    pub(super) process: usize,
    pub(super) role: Role,
    pub(super) arguments: u32,
    pub(super) began: Duration,
    /// When the call returned or was dropped. A detached call can outlive its caller.
    pub(super) ended: Duration,
    /// When the caller stopped waiting, if it did.
    pub(super) abandoned_at: Option<Duration>,
    pub(super) lookup: Option<Lookup>,
    pub(super) body: Option<Body>,
    pub(super) ending: Ending,
    /// Whether the call was still running when its process exited.
    pub(super) is_killed: bool,
}

/// A run of `recover`.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) period: Range<Duration>,
    /// When the provider was queried, and whether it had a charge.
    pub(super) finding: Option<(Duration, bool)>,
    pub(super) has_returned: bool,
}

#[derive(Debug)]
pub(super) struct Body {
    pub(super) period: Range<Duration>,
    pub(super) is_protected: bool,
    /// `Attempt::remaining` when the body began.
    pub(super) lease_left: Duration,
    pub(super) charge: Option<Charge>,
    pub(super) exit: BodyExit,
}

/// A request to the provider.
#[derive(Debug)]
pub(super) struct Charge {
    pub(super) at: Duration,
    pub(super) key: Option<String>,
    pub(super) response: Response,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyExit {
    Succeeded,
    Kept,
    Rejected,
    Failed,
    /// `with_stable_provider_key` failed, after it had tried since the given time.
    LacksProviderKey(Duration),
    InDoubt,
    Panicked,
    Dropped,
}

#[derive(Debug)]
pub(super) enum Ending {
    /// The call returned the value or the stored error of the call `source`.
    Returned {
        source: usize,
        is_recorded: bool,
        is_durable: bool,
    },
    /// The call returned an error of its own body or lookup.
    Failed,
    /// The call returned an idem error.
    Refused(Error),
    Panicked,
    Dropped,
}

/// A request to a server.
pub(super) struct Exchange {
    pub(super) server: usize,
    pub(super) process: usize,
    /// The call whose claim the request makes, renews or ends.
    pub(super) call: Option<usize>,
    pub(super) request: Request,
    pub(super) sent_at: Duration,
    pub(super) applied_at: Option<Duration>,
    /// The reply, or the fault because of which the server refused the request.
    pub(super) reply: Option<Result<Reply, FaultKind>>,
    pub(super) received_at: Option<Duration>,
}

/// A request's wait for a connection of its pool.
pub(super) struct PoolWait {
    pub(super) server: usize,
    pub(super) process: usize,
    pub(super) identity: Identity,
    pub(super) period: Range<Duration>,
    /// Whether the pool gave the request up.
    pub(super) is_shed: bool,
}

/// A record after a write.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) server: usize,
    pub(super) at: Duration,
    /// The request that wrote it, or `None` if a failover has undone later writes.
    pub(super) exchange: Option<usize>,
    pub(super) status: Option<Status>,
    pub(super) owner: Option<Token>,
    /// When the lease of a record in flight expires.
    pub(super) expires_at: Duration,
}

/// What the settling job did about an unknown outcome.
#[derive(Debug)]
pub(super) struct Settlement {
    /// From the lookup at the provider until the last reply of the store.
    pub(super) period: Range<Duration>,
    pub(super) verdict: Verdict,
    /// Whether the store has confirmed every step.
    pub(super) is_confirmed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Completed,
    Rejected,
    /// Rejected although the order was charged, and then made unknown again.
    Undone,
}

impl History {
    pub(super) fn new(processes: usize) -> Self {
        Self { exits: vec![Exited::default(); processes], ..Self::default() }
    }

    pub(super) fn key_mut(&mut self, identity: &Identity) -> &mut Key {
        self.keys.entry(identity.clone()).or_default()
    }

    pub(super) fn add_exchange(&mut self, exchange: Exchange) -> usize {
        let index = self.exchanges.len();
        self.key_mut(exchange.request.identity()).exchanges.push(index);
        self.exchanges.push(exchange);
        index
    }

    pub(super) fn add_version(&mut self, identity: &Identity, version: Version) {
        self.key_mut(identity).versions.push(version);
    }

    /// Returns the call that has claimed with `token`.
    pub(super) fn owner_of(&self, identity: &Identity, token: Token) -> Option<usize> {
        self.exchanges_of(identity).rev().find(|exchange| exchange.request.token() == Some(token))?.call
    }

    pub(super) fn calls_of(&self, identity: &Identity) -> impl Iterator<Item = &Call> + use<'_> {
        self.keys[identity].calls.iter().map(|index| &self.calls[*index])
    }

    pub(super) fn exchanges_of(&self, identity: &Identity) -> impl DoubleEndedIterator<Item = &Exchange> + use<'_> {
        self.keys[identity].exchanges.iter().map(|index| &self.exchanges[*index])
    }

    /// Returns the other calls of `call`'s key that began before it ended.
    pub(super) fn duplicates_of<'a>(&'a self, call: &'a Call) -> impl Iterator<Item = &'a Call> {
        self.calls_of(&call.identity).filter(|other| other.index != call.index && other.began <= call.ended)
    }

    /// Returns the versions to which failovers have reverted a record.
    pub(super) fn losses_of(&self, identity: &Identity) -> impl Iterator<Item = &Version> + use<'_> {
        let versions = self.keys.get(identity).into_iter().flat_map(|key| &key.versions);
        versions.filter(|version| version.exchange.is_none())
    }
}

impl Call {
    pub(super) fn error(&self) -> Option<&Error> {
        if let Ending::Refused(error) = &self.ending { Some(error) } else { None }
    }

    pub(super) fn kind(&self) -> Option<ErrorKind> {
        self.error().map(Error::kind)
    }

    /// Returns whether the call was told to wait for `recover_after`.
    pub(super) fn is_settling(&self) -> bool {
        self.kind() == Some(ErrorKind::InFlight)
            && self.error().is_some_and(|it| it.to_string().contains("recover_after"))
    }

    pub(super) fn has_store_error(&self) -> bool {
        matches!(self.kind(), Some(ErrorKind::Store(_)))
    }

    pub(super) fn lacks_provider_key(&self) -> bool {
        self.body.as_ref().is_some_and(|body| matches!(body.exit, BodyExit::LacksProviderKey(_)))
    }

    pub(super) fn protected_body(&self) -> Option<&Body> {
        self.body.as_ref().filter(|body| body.is_protected)
    }

    pub(super) fn ran_unprotected(&self) -> bool {
        self.body.as_ref().is_some_and(|body| !body.is_protected)
    }

    pub(super) fn has_charged(&self) -> bool {
        self.charge().is_some_and(|charge| charge.response == Response::Charged(self.index))
    }

    pub(super) fn charge(&self) -> Option<&Charge> {
        self.body.as_ref()?.charge.as_ref()
    }

    /// Returns the time from the start of `recover` or the body until the end of both.
    pub(super) fn running(&self) -> Option<Range<Duration>> {
        let lookup = self.lookup.as_ref().map(|lookup| &lookup.period);
        let body = self.body.as_ref().map(|body| &body.period);
        Some(lookup.or(body)?.start..body.or(lookup)?.end)
    }

    /// Returns the time until the call ran any of the user's code, or else ended.
    pub(super) fn claiming(&self) -> Range<Duration> {
        self.began..self.running().map_or(self.ended, |running| running.start)
    }
}

impl Version {
    pub(super) fn has_result(&self) -> bool {
        matches!(self.status, Some(Status::Completed | Status::Failed))
    }
}

impl Exchange {
    pub(super) fn reply(&self) -> Option<&Reply> {
        self.reply.as_ref()?.as_ref().ok()
    }

    pub(super) fn is_received_by(&self, deadline: Duration) -> bool {
        self.received_at.is_some_and(|at| at <= deadline)
    }
}
