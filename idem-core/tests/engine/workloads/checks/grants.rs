//! The claims that the servers have granted, and what became of them.

use std::time::Duration;

use idem_core::ErrorKind;
use idem_core::protocol::{ClaimReply, Complete, CompleteReply, Renew, RenewReply, Status};
use idem_core::record::Token;

use super::super::history::{Body, BodyExit, Call, Exchange, History, Version};
use super::super::store::{Reply, Request};

pub(in super::super) struct Grant<'a> {
    pub(in super::super) call: &'a Call,
    pub(super) server: usize,
    pub(super) sent_at: Duration,
    pub(super) at: Duration,
    /// Whether the call's body or lookup ran under this claim.
    pub(in super::super) is_used: bool,
    history: &'a History,
    pub(super) token: Token,
    /// The versions of the record from the grant on.
    versions: Vec<&'a Version>,
}

/// Returns the grants of each call, in order.
pub(super) fn by_call(history: &History) -> Vec<Vec<Grant<'_>>> {
    let mut grants: Vec<Vec<Grant<'_>>> = history.calls.iter().map(|_| Vec::new()).collect();
    for key in history.keys.values() {
        for (position, version) in key.versions.iter().enumerate() {
            let Some(exchange) = version.exchange.map(|index| &history.exchanges[index]) else { continue };
            let Some(Reply::Claim(ClaimReply::Acquired(_))) = exchange.reply() else { continue };
            let call = &history.calls[exchange.call.expect("each claim names its call")];
            grants[call.index].push(Grant {
                call,
                server: version.server,
                sent_at: exchange.sent_at,
                at: version.at,
                is_used: false,
                history,
                token: version.owner.expect("a claim has an owner"),
                versions: key.versions[position..].iter().filter(|later| later.server == version.server).collect(),
            });
        }
    }
    for (call, grants) in history.calls.iter().zip(&mut grants) {
        let Some(running) = call.running().filter(|_| !call.ran_unprotected()) else { continue };
        let was_read = |grant: &&mut Grant<'_>| grant.at <= running.start && grant.was_received();
        if let Some(used) = grants.iter_mut().rfind(was_read) {
            used.is_used = true;
        }
    }
    grants
}

impl<'a> Grant<'a> {
    /// Returns the requests that carry the claim's owner token.
    pub(super) fn exchanges(&self) -> impl Iterator<Item = &'a Exchange> {
        self.history.exchanges_of(&self.call.identity).filter(|exchange| exchange.request.token() == Some(self.token))
    }

    /// Returns the renewals that would extend the lease.
    pub(super) fn extensions(&self) -> impl Iterator<Item = &'a Exchange> {
        self.exchanges().filter(|exchange| matches!(exchange.request, Request::Renew(Renew { ttl: 1.., .. })))
    }

    /// Returns the requests that carry the claim's result.
    pub(super) fn results(&self) -> impl Iterator<Item = (&'a Exchange, &'a Complete)> {
        self.exchanges().filter_map(|exchange| match &exchange.request {
            Request::Complete(result) => Some((exchange, result)),
            _ => None,
        })
    }

    /// Returns the body that ran under this claim.
    pub(super) fn body(&self) -> Option<&'a Body> {
        self.call.body.as_ref().filter(|_| self.is_used)
    }

    /// Returns when the call stopped renewing without an outcome, which counts as a crash.
    pub(super) fn crashed_at(&self) -> Option<Duration> {
        let call = self.call;
        let has_outcome = match (&call.body, &call.lookup) {
            (Some(body), _) => !matches!(body.exit, BodyExit::Dropped | BodyExit::Panicked),
            (None, Some(lookup)) => lookup.has_returned,
            (None, None) => true,
        };
        let is_given_up = matches!(call.kind(), Some(ErrorKind::LeaseLost | ErrorKind::UnknownOutcome));
        (self.is_used && (!has_outcome || is_given_up)).then_some(call.ended)
    }

    fn was_received(&self) -> bool {
        self.exchanges().any(|exchange| matches!(exchange.request, Request::Claim(_)) && exchange.received_at.is_some())
    }

    fn writer(&self, version: &Version) -> Option<&'a Request> {
        version.exchange.map(|index| &self.history.exchanges[index].request)
    }

    /// Returns the times at which the lease expired in the store while the record still held the claim.
    pub(in super::super) fn expiries(&self) -> impl Iterator<Item = Duration> {
        let expiry = |(position, version): (usize, &&Version)| {
            let is_held = match version.status {
                Some(Status::InFlight { .. }) => true,
                // A withdrawn takeover looks crashed too, but that is the crash before it.
                Some(Status::Crashed) => version.exchange.is_none(),
                _ => false,
            };
            let replaced_at = self.versions.get(position + 1).map_or(Duration::MAX, |next| next.at);
            let has_expired =
                is_held && version.owner == Some(self.token) && version.expires_at.saturating_sub(SLOP) <= replaced_at;
            has_expired.then_some(version.expires_at.min(replaced_at))
        };
        // A delayed copy of the claim that is granted later has the same token, but is another grant.
        let is_copy = |version: &Version| {
            version.owner == Some(self.token) && matches!(self.writer(version), Some(Request::Claim(_)))
        };
        let own = self.versions.iter().enumerate().take_while(move |(position, it)| *position == 0 || !is_copy(it));
        own.filter_map(expiry)
    }

    /// Returns when the lease expires according to what the store held at the given time.
    pub(super) fn expiry_as_of(&self, at: Duration) -> Option<Duration> {
        let version = self.versions.iter().rfind(|version| version.at <= at)?;
        (version.owner == Some(self.token)).then_some(version.expires_at)
    }

    /// Returns when the store accepted the claim's result, release or withdrawal.
    pub(super) fn ended_at(&self) -> Option<Duration> {
        self.first(|request| is_ending(request) && request.token() == Some(self.token))
    }

    /// Returns when another call or the settling job replaced the claim.
    pub(in super::super) fn superseded_at(&self) -> Option<Duration> {
        let is_other = |version: &&&Version| match self.writer(version) {
            Some(Request::Resolve(_) | Request::Amend(_)) => true,
            Some(Request::Claim(_)) => version.owner != Some(self.token),
            Some(request) => request.token() != Some(self.token),
            None => false,
        };
        let at = self.versions.iter().find(is_other)?.at;
        self.ended_at().is_none_or(|ended| at < ended).then_some(at)
    }

    /// Returns when a failover first undid a write after the grant.
    pub(super) fn lost_at(&self) -> Option<Duration> {
        self.versions.iter().find(|version| version.exchange.is_none()).map(|version| version.at)
    }

    /// Returns when a failover reverted the record to a state before the grant, unless the owner has restored it since.
    pub(super) fn undone_at(&self) -> Option<Duration> {
        let position = self.versions.iter().position(|version| version.exchange.is_none())?;
        let (before, since) = self.versions.split_at(position);
        let loss = since[0];
        let is_older_state = before.iter().all(|version| version.owner != loss.owner);
        let is_restored = since.iter().any(|version| version.owner == Some(self.token));
        (is_older_state && !is_restored).then_some(loss.at)
    }

    /// Returns whether the failover brought back another claim whose lease was still valid when this one's owner was
    /// refused. The store cannot tell it from a claim that was made after the failover.
    pub(super) fn is_lost_to_a_live_claim(&self) -> bool {
        let Some(older) = self.versions.iter().find(|version| version.exchange.is_none()) else { return false };
        let is_refused = |exchange: &Exchange| {
            let is_lost =
                matches!(exchange.reply(), Some(Reply::Renew(RenewReply::Lost) | Reply::Complete(CompleteReply::Lost)));
            is_lost && exchange.applied_at.is_some_and(|at| (older.at..=older.expires_at).contains(&at))
        };
        older.owner != Some(self.token) && self.exchanges().any(is_refused)
    }

    fn first(&self, selects: impl Fn(&Request) -> bool) -> Option<Duration> {
        self.versions.iter().find(|version| self.writer(version).is_some_and(&selects)).map(|version| version.at)
    }
}

/// The store rounds the remaining lease to a millisecond.
const SLOP: Duration = Duration::from_millis(1);

pub(super) fn is_ending(request: &Request) -> bool {
    matches!(request, Request::Complete(_) | Request::Release(_))
}
