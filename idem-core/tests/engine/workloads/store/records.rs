//! The records of one server, and the protocol steps on them. No record lives to its expiry in a simulation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use idem_core::Identity;
use idem_core::protocol::{
    self, Amend, AmendReply, Claim, ClaimReply, Complete, CompleteReply, Confirm, ConfirmReply, Found, InspectReply,
    Reading, Release, ReleaseReply, Renew, RenewReply, Resolve, ResolveReply, Step, Stored, Write,
};
use idem_core::record::{Record, Token};

#[derive(Debug, Clone)]
pub(in super::super) enum Request {
    /// The first round trip of a claim that needs two.
    Probe(Identity),
    Claim(Claim),
    Renew(Renew),
    Complete(Complete),
    Release(Release),
    Resolve(Resolve),
    Amend(Amend),
    Read(Identity),
    Inspect(Identity),
    Confirm(Confirm),
}

#[derive(Debug, Clone)]
pub(in super::super) enum Reply {
    Probe,
    Claim(ClaimReply),
    Renew(RenewReply),
    Complete(CompleteReply),
    Release(ReleaseReply),
    Resolve(ResolveReply),
    Amend(AmendReply),
    Read(Reading),
    Inspect(InspectReply),
    Confirm(ConfirmReply),
}

/// Every value that each record has had, so that a failover can undo the latest ones.
#[derive(Default)]
pub(super) struct Records(BTreeMap<String, Vec<Value>>);

struct Value {
    written_at: Duration,
    /// The record and its expiry, or `None` if it was deleted.
    content: Option<(Record, Duration)>,
}

impl Request {
    pub(in super::super) fn identity(&self) -> &Identity {
        match self {
            Self::Probe(identity) | Self::Read(identity) | Self::Inspect(identity) => identity,
            Self::Claim(request) => &request.identity,
            Self::Renew(request) => &request.identity,
            Self::Complete(request) => &request.identity,
            Self::Release(request) => &request.identity,
            Self::Resolve(request) => &request.identity,
            Self::Amend(request) => &request.identity,
            Self::Confirm(request) => &request.identity,
        }
    }

    /// Returns the owner token of the claim that the request makes, renews or ends.
    pub(in super::super) fn token(&self) -> Option<Token> {
        match self {
            Self::Claim(request) => Some(request.token),
            Self::Release(request) => Some(request.token),
            Self::Renew(Renew { record, .. }) | Self::Complete(Complete { record, .. }) => {
                record.state.owner().map(|owner| owner.token)
            }
            _ => None,
        }
    }

    pub(super) fn decide(&self, stored: Option<Stored<'_>>) -> Step<Reply> {
        fn wrap<R>(step: Step<R>, variant: fn(R) -> Reply) -> Step<Reply> {
            Step { reply: variant(step.reply), write: step.write }
        }
        match self {
            Self::Probe(_) => Step::unchanged(Reply::Probe),
            Self::Claim(request) => wrap(protocol::claim(stored, request), Reply::Claim),
            Self::Renew(request) => wrap(protocol::renew(stored, request), Reply::Renew),
            Self::Complete(request) => wrap(protocol::complete(stored, request), Reply::Complete),
            Self::Release(request) => wrap(protocol::release(stored, request), Reply::Release),
            Self::Resolve(request) => wrap(protocol::resolve(stored, request), Reply::Resolve),
            Self::Amend(request) => wrap(protocol::amend(stored, request), Reply::Amend),
            Self::Confirm(request) => wrap(protocol::confirm(stored, request), Reply::Confirm),
            Self::Read(_) => Step::unchanged(Reply::Read(protocol::read(stored))),
            Self::Inspect(_) => Step::unchanged(Reply::Inspect(protocol::inspect(stored))),
        }
    }
}

impl Records {
    pub(super) fn get(&self, identity: &Identity, now: Duration) -> Option<Stored<'_>> {
        let (record, expires_at) = self.0.get(identity.text())?.last()?.content.as_ref()?;
        let left = expires_at.saturating_sub(now).as_millis().try_into().ok();
        Some(Stored { record, left })
    }

    pub(super) fn write(&mut self, identity: &Identity, write: Write, now: Duration) {
        let expires_at = |ttl| now + Duration::from_millis(ttl);
        let content = match write {
            Write::Nothing => return,
            Write::Put { record, life } => Some((record, expires_at(life))),
            Write::Extend { life } => self.get(identity, now).map(|stored| (stored.record.clone(), expires_at(life))),
            Write::Delete => None,
        };
        self.0.entry(identity.text().to_owned()).or_default().push(Value { written_at: now, content });
    }

    pub(super) fn was_written_in(&self, identity: &Identity, period: &Range<Duration>) -> bool {
        let latest = self.0.get(identity.text()).and_then(|values| values.last());
        latest.is_some_and(|value| period.contains(&value.written_at))
    }

    /// Undoes the writes from `since` on, and returns the records that have changed.
    pub(super) fn roll_back(&mut self, since: Duration) -> Vec<Identity> {
        let mut changed = Vec::new();
        for (text, values) in &mut self.0 {
            if values.last().is_some_and(|value| value.written_at >= since) {
                values.retain(|value| value.written_at < since);
                changed.extend(Identity::from_text(text));
            }
        }
        changed
    }

    pub(super) fn list(&self, prefix: &str, now: Duration) -> Vec<Found> {
        let texts = self.0.keys().filter(|text| text.starts_with(prefix));
        let found = |identity: Identity| Found { reply: protocol::inspect(self.get(&identity, now)), identity };
        texts.filter_map(|text| Identity::from_text(text)).map(found).collect()
    }
}
