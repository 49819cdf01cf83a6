//! Mutations that remove one guard each, by changing the protocol's input, its output or a worker's behavior.

use idem_core::protocol::OnCrash;

use crate::decision::{Decision, Query};
use crate::network::{Command, FORGET, REJECTED, RELEASED, UNKNOWN};
use crate::record::{FOREVER, Kind, NOBODY, OPEN, Rec};
use crate::replies::{AFTER_TAKEOVER, FRESH, RECOVERING, Reply, TAKEOVER};

/// A tick in milliseconds.
const A_TICK: u16 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutation {
    ClaimSeesNothing,
    LiveLeaseTakenOver,
    OwnTokenNotRecognised,
    StaleTokenGranted,
    ProposedFenceOnly,
    AttemptNotCarriedOn,
    FingerprintUnchecked,
    ResultOfOtherArguments,
    TakeoverUntold,
    OpenStaysOpen,
    LimitIgnored,
    ExhaustedWrites,
    RefuseReruns,
    RecoverReruns,
    UnknownClaimed,
    UnknownRerun,
    UnknownForgetsToken,
    CrashedAskerRerun,
    RecoveryUntold,
    UnmetTakeoverGranted,
    UnknownStuck,
    RenewAnybody,
    RenewByTokenAlone,
    RenewRevivesReleased,
    RenewRevivesUnknown,
    RenewOverUnknown,
    RenewOverLive,
    RestoreForgets,
    BehindByFenceAlone,
    BehindByAttemptAlone,
    CompleteAnybody,
    CompleteByTokenAlone,
    CompleteOverFinished,
    RestoreOverFinished,
    AlreadyNotRecognised,
    LateCompletionRefused,
    EndingLost,
    ReleaseAnybody,
    ReleaseByTokenAlone,
    ReleaseOverFinished,
    ReleaseDeletes,
    ReleaseForgetsTakeover,
    LateReleaseRefused,
    UnknownIsReleased,
    UnaskedIsReleased,
    DeclaredIsRetracted,
    RejectedStaysBound,
    RejectedDeletes,
    RejectedOpensUnknown,
    RejectedOpensFailed,
    ReleasedOpens,
    WithdrawalCounts,
    WithdrawalRepeats,
    WithdrawalStaysBound,
    ShedsTakeover,
    ShedsUnknown,
    ResolveUncompared,
    ResolveRunning,
    AmendUncompared,
    ResolveOverFinished,
    FreedForgetsToken,
    FreedForgetsTakeover,
    FreedKeepsCount,
    ForgetDeletes,
    FloorTooHigh,
    FloorTooLow,
    /// The remaining mutations change the worker instead of the server.
    LeaseFromRepeatedClaim,
    RenewalFromItsReply,
    BodyOnDeadLease,
    LateAnswerRenewed,
    RenewalRestoredUnsure,
    CompletionRestoredUnsure,
    RetractAfterBody,
    RecoveryNotAsked,
    AskOutlasts,
}

use Mutation as M;

impl Mutation {
    /// Returns the query that the protocol receives instead of `query`, whose sender has `fingerprint`.
    pub(crate) fn show(self, query: &Query, fingerprint: u8) -> Query {
        let record = self.show_record(query, fingerprint).unwrap_or(query.record);
        let mutated = Query { record, ..*query };
        match (self, query.command) {
            (M::RefuseReruns, Command::Claim) if query.policy == OnCrash::Refuse => {
                Query { policy: OnCrash::Rerun, ..mutated }
            }
            (M::RecoverReruns, Command::Claim) if query.policy == OnCrash::Recover => {
                Query { policy: OnCrash::Rerun, ..mutated }
            }
            (M::UnknownClaimed, Command::Claim) if query.record.kind == Kind::Unknown => {
                Query { policy: OnCrash::Recover, ..mutated }
            }
            (M::LimitIgnored, Command::Claim) => Query { limit: 0, ..mutated },
            (M::CompleteOverFinished, Command::Complete) => Query { restore: true, ..mutated },
            (M::UnknownIsReleased, Command::Release) if query.choice == UNKNOWN => {
                Query { choice: RELEASED, ..mutated }
            }
            (M::RejectedStaysBound, Command::Release) if query.choice == REJECTED => {
                Query { choice: RELEASED, ..mutated }
            }
            (M::ReleasedOpens, Command::Release) if query.choice == RELEASED => Query { choice: REJECTED, ..mutated },
            (M::ResolveUncompared, Command::Resolve) => Query { fence: query.record.fence, ..mutated },
            (M::AmendUncompared, Command::Resolve) => Query { attempt: query.record.status(), ..mutated },
            _ => mutated,
        }
    }

    /// Returns the record that the protocol receives, or `None` if it receives the real one.
    fn show_record(self, query: &Query, fingerprint: u8) -> Option<Rec> {
        match query.command {
            Command::Claim => self.show_claim(query, fingerprint),
            Command::Renew | Command::Complete => self.show_holder(query),
            Command::Release | Command::Retract => self.show_leaver(query),
            Command::Resolve => self.show_operator(query),
            Command::None => None,
        }
    }

    fn show_claim(self, query: &Query, fingerprint: u8) -> Option<Rec> {
        let record = query.record;
        Some(match (self, record.kind) {
            (M::ResultOfOtherArguments, Kind::Completed | Kind::Failed) => Rec { fingerprint, ..record },
            (_, Kind::None | Kind::Completed | Kind::Failed) => return None,
            (M::ClaimSeesNothing, _) => Rec::NONE,
            (M::FingerprintUnchecked, _) => Rec { fingerprint, ..record },
            (M::LiveLeaseTakenOver, Kind::InFlight) if record.owner != query.from => Rec { left: 0, ..record },
            (M::OwnTokenNotRecognised, Kind::InFlight) | (M::StaleTokenGranted, Kind::Released) => {
                Rec { owner: NOBODY, ..record }
            }
            (M::CrashedAskerRerun, Kind::InFlight) if record.origin == RECOVERING => Rec { origin: TAKEOVER, ..record },
            (M::UnknownRerun, Kind::Unknown) => Rec { kind: Kind::InFlight, left: 0, origin: TAKEOVER, ..record },
            (M::UnknownStuck, Kind::Unknown) => Rec { kind: Kind::InFlight, left: FOREVER - 1, ..record },
            _ => return None,
        })
    }

    fn show_holder(self, query: &Query) -> Option<Rec> {
        let Query { record, command, from, fence, attempt, restore, .. } = *query;
        let foreign = record.owner != from || record.fence != fence;
        Some(match (self, command, record.kind) {
            (M::RenewAnybody, Command::Renew, Kind::InFlight)
            | (M::CompleteAnybody, Command::Complete, Kind::InFlight) => Rec { owner: from, fence, ..record },
            (M::RenewByTokenAlone, Command::Renew, Kind::InFlight)
            | (M::CompleteByTokenAlone, Command::Complete, Kind::InFlight) => Rec { fence, ..record },
            (M::RenewRevivesReleased, Command::Renew, Kind::Released)
            | (M::RenewRevivesUnknown, Command::Renew, Kind::Unknown) => Rec { kind: Kind::InFlight, ..record },
            (M::RenewOverUnknown, Command::Renew, Kind::Unknown) if foreign => Rec { kind: Kind::Released, ..record },
            (M::RenewOverLive, Command::Renew, Kind::InFlight) if foreign && restore => Rec { left: 0, ..record },
            (M::BehindByFenceAlone, _, Kind::InFlight | Kind::Released) if foreign && attempt > 0 => {
                Rec { attempt: attempt - 1, ..record }
            }
            (M::BehindByAttemptAlone, _, Kind::InFlight | Kind::Released) if foreign => {
                Rec { fence: fence - 1, ..record }
            }
            (M::CompleteOverFinished, Command::Complete, Kind::Completed | Kind::Failed) => Rec::NONE,
            (M::RestoreOverFinished, _, Kind::Completed | Kind::Failed) if foreign && restore => {
                Rec { kind: Kind::Released, owner: NOBODY, ..record }
            }
            (M::LateCompletionRefused, Command::Complete, Kind::Unknown) => Rec { owner: NOBODY, ..record },
            _ => return None,
        })
    }

    fn show_leaver(self, query: &Query) -> Option<Rec> {
        let Query { record, command, from, fence, .. } = *query;
        Some(match (self, record.kind) {
            (M::ReleaseAnybody, Kind::InFlight | Kind::Unknown) => Rec { owner: from, fence, ..record },
            (M::ReleaseByTokenAlone, Kind::InFlight | Kind::Unknown) => Rec { fence, ..record },
            (M::ReleaseOverFinished, Kind::Completed) => Rec { kind: Kind::InFlight, owner: from, fence, ..record },
            (M::LateReleaseRefused, Kind::Unknown) => Rec { owner: NOBODY, ..record },
            (M::UnaskedIsReleased, _) if command == Command::Retract && record.origin == RECOVERING => {
                Rec { origin: AFTER_TAKEOVER, kind: Kind::InFlight, ..record }
            }
            (M::UnmetTakeoverGranted, Kind::InFlight) if command == Command::Retract && record.origin == TAKEOVER => {
                Rec { origin: AFTER_TAKEOVER, ..record }
            }
            (M::DeclaredIsRetracted, Kind::Unknown) if command == Command::Retract => {
                Rec { kind: Kind::InFlight, ..record }
            }
            _ => return None,
        })
    }

    fn show_operator(self, query: &Query) -> Option<Rec> {
        let record = query.record;
        Some(match (self, record.kind) {
            (M::ResolveRunning, Kind::InFlight) => Rec { left: 0, ..record },
            (M::ResolveOverFinished, kind) if kind.is_finished() && query.choice < FORGET => {
                Rec { kind: Kind::Unknown, ..record }
            }
            _ => return None,
        })
    }

    /// Returns the decision that replaces the protocol's refusal of a release, if any.
    pub(crate) fn unrefused(self, query: &Query) -> Decision {
        (self == M::ShedsUnknown && query.is_cramped).then_some((Reply::Unknown, Rec::NONE))
    }

    /// Returns the reply and the record that replace the protocol's decision about `query`.
    pub(crate) fn tamper(self, query: &Query, reply: Reply, after: Rec) -> (Reply, Rec) {
        match reply {
            Reply::Acquired { .. } | Reply::Unknown | Reply::Exhausted if query.command == Command::Claim => {
                self.tamper_claim(query, reply, after)
            }
            _ => self.tamper_rest(query, reply, after),
        }
    }

    fn tamper_claim(self, query: &Query, reply: Reply, after: Rec) -> (Reply, Rec) {
        let before = query.record;
        let wrote = after != before;
        match (self, reply) {
            (M::ProposedFenceOnly, Reply::Acquired { attempt, origin, .. }) if wrote => {
                let fence = query.fence;
                (Reply::Acquired { fence, attempt, origin }, Rec { fence, ..after })
            }
            (M::AttemptNotCarriedOn, Reply::Acquired { fence, origin, .. }) if wrote => {
                (Reply::Acquired { fence, attempt: 1, origin }, Rec { attempt: 1, ..after })
            }
            (M::TakeoverUntold, Reply::Acquired { fence, attempt, .. }) if before.kind == Kind::InFlight && wrote => {
                let origin = FRESH;
                (Reply::Acquired { fence, attempt, origin }, Rec { origin, ..after })
            }
            (M::RecoveryUntold, Reply::Acquired { fence, attempt, origin: RECOVERING }) => {
                let origin = TAKEOVER;
                (Reply::Acquired { fence, attempt, origin }, Rec { origin, ..after })
            }
            (M::OpenStaysOpen, Reply::Acquired { .. }) if before.fingerprint == OPEN => {
                (reply, Rec { fingerprint: OPEN, ..after })
            }
            (M::UnknownForgetsToken, Reply::Unknown) if wrote => (reply, Rec { owner: NOBODY, ..after }),
            (M::ExhaustedWrites, Reply::Exhausted) => (reply, Rec { kind: Kind::Unknown, ..after }),
            (M::FloorTooHigh, Reply::Acquired { .. }) if wrote => (reply, Rec { floor: after.floor + A_TICK, ..after }),
            (M::FloorTooLow, Reply::Acquired { .. }) if wrote => (reply, Rec { floor: 0, ..after }),
            _ => (reply, after),
        }
    }

    fn tamper_rest(self, query: &Query, reply: Reply, after: Rec) -> (Reply, Rec) {
        let before = query.record;
        match (self, reply) {
            // The protocol extended the mutated record, so apply only its TTL to the real one.
            (M::RenewAnybody | M::RenewByTokenAlone, Reply::Renewed) => (reply, Rec { left: after.left, ..before }),
            (M::ReleaseAnybody | M::ReleaseByTokenAlone, Reply::Released | Reply::Unknown) => {
                (reply, Rec { owner: before.owner, fence: before.fence, ..after })
            }
            (M::AlreadyNotRecognised, Reply::Already) => (Reply::Lost, after),
            (M::RestoreForgets, Reply::Restored) => (reply, Rec { origin: query.origin, ..after }),
            (M::EndingLost, Reply::Completed) => (reply, Rec { kind: Kind::Completed, ..after }),
            (M::FreedForgetsToken, Reply::Resolved) if after.kind == Kind::Released => {
                (reply, Rec { owner: NOBODY, ..after })
            }
            (M::FreedForgetsTakeover, Reply::Resolved) | (M::ReleaseForgetsTakeover, Reply::Released) => {
                (reply, Rec { origin: FRESH, ..after })
            }
            (M::FreedKeepsCount, Reply::Resolved) if after.kind == Kind::Released => {
                (reply, Rec { attempt: before.attempt, ..after })
            }
            (M::ForgetDeletes, Reply::Resolved) | (M::ReleaseDeletes, Reply::Released) => (reply, Rec::NONE),
            (M::RejectedDeletes, Reply::Released) if query.choice == REJECTED => (reply, Rec::NONE),
            (M::RejectedOpensUnknown, Reply::Released) if query.choice == REJECTED => {
                (reply, Rec { fingerprint: OPEN, ..after })
            }
            (M::RejectedOpensFailed, Reply::Released) if query.choice == REJECTED && before.origin == FRESH => {
                (reply, Rec { fingerprint: OPEN, ..after })
            }
            (M::WithdrawalCounts, Reply::Released) => (reply, Rec { attempt: before.attempt, ..after }),
            (M::WithdrawalRepeats, Reply::Released) if after == before => {
                (reply, Rec { attempt: before.attempt - 1, ..after })
            }
            (M::WithdrawalStaysBound, Reply::Released) if query.command == Command::Retract => {
                (reply, Rec { fingerprint: before.fingerprint, ..after })
            }
            (M::ShedsTakeover, Reply::Released) if query.is_cramped => (reply, Rec::NONE),
            _ => (reply, after),
        }
    }
}
