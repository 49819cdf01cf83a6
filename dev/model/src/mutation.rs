//! Guards that are taken away: what the code is shown or asked, what it writes, or how a worker counts is changed.

use idem_core::protocol::OnCrash;

use crate::decision::{Decision, Question};
use crate::network::{FORGET, REJECTED, RELEASED, UNKNOWN, Verb};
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
    /// These are of the worker's count.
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
    /// The question that the code is asked in place of `question`, by who comes with `fingerprint`.
    pub(crate) fn show(self, question: &Question, fingerprint: u8) -> Question {
        let record = self.show_record(question, fingerprint).unwrap_or(question.record);
        let asked = Question { record, ..*question };
        match (self, question.verb) {
            (M::RefuseReruns, Verb::Claim) if question.policy == OnCrash::Refuse => {
                Question { policy: OnCrash::Rerun, ..asked }
            }
            (M::RecoverReruns, Verb::Claim) if question.policy == OnCrash::Recover => {
                Question { policy: OnCrash::Rerun, ..asked }
            }
            (M::UnknownClaimed, Verb::Claim) if question.record.kind == Kind::Unknown => {
                Question { policy: OnCrash::Recover, ..asked }
            }
            (M::LimitIgnored, Verb::Claim) => Question { limit: 0, ..asked },
            (M::CompleteOverFinished, Verb::Complete) => Question { restore: true, ..asked },
            (M::UnknownIsReleased, Verb::Release) if question.choice == UNKNOWN => {
                Question { choice: RELEASED, ..asked }
            }
            (M::RejectedStaysBound, Verb::Release) if question.choice == REJECTED => {
                Question { choice: RELEASED, ..asked }
            }
            (M::ReleasedOpens, Verb::Release) if question.choice == RELEASED => Question { choice: REJECTED, ..asked },
            (M::ResolveUncompared, Verb::Resolve) => Question { fence: question.record.fence, ..asked },
            (M::AmendUncompared, Verb::Resolve) => Question { attempt: question.record.status(), ..asked },
            _ => asked,
        }
    }

    /// The record that the code is shown; `None` for the true one.
    fn show_record(self, question: &Question, fingerprint: u8) -> Option<Rec> {
        match question.verb {
            Verb::Claim => self.show_claim(question, fingerprint),
            Verb::Renew | Verb::Complete => self.show_holder(question),
            Verb::Release | Verb::Retract => self.show_leaver(question),
            Verb::Resolve => self.show_person(question),
            Verb::None => None,
        }
    }

    fn show_claim(self, question: &Question, fingerprint: u8) -> Option<Rec> {
        let record = question.record;
        Some(match (self, record.kind) {
            (M::ResultOfOtherArguments, Kind::Completed | Kind::Failed) => Rec { fingerprint, ..record },
            (_, Kind::None | Kind::Completed | Kind::Failed) => return None,
            (M::ClaimSeesNothing, _) => Rec::NONE,
            (M::FingerprintUnchecked, _) => Rec { fingerprint, ..record },
            (M::LiveLeaseTakenOver, Kind::InFlight) if record.owner != question.from => Rec { left: 0, ..record },
            (M::OwnTokenNotRecognised, Kind::InFlight) | (M::StaleTokenGranted, Kind::Released) => {
                Rec { owner: NOBODY, ..record }
            }
            (M::CrashedAskerRerun, Kind::InFlight) if record.origin == RECOVERING => Rec { origin: TAKEOVER, ..record },
            (M::UnknownRerun, Kind::Unknown) => Rec { kind: Kind::InFlight, left: 0, origin: TAKEOVER, ..record },
            (M::UnknownStuck, Kind::Unknown) => Rec { kind: Kind::InFlight, left: FOREVER - 1, ..record },
            _ => return None,
        })
    }

    fn show_holder(self, question: &Question) -> Option<Rec> {
        let Question { record, verb, from, fence, attempt, restore, .. } = *question;
        let foreign = record.owner != from || record.fence != fence;
        Some(match (self, verb, record.kind) {
            (M::RenewAnybody, Verb::Renew, Kind::InFlight) | (M::CompleteAnybody, Verb::Complete, Kind::InFlight) => {
                Rec { owner: from, fence, ..record }
            }
            (M::RenewByTokenAlone, Verb::Renew, Kind::InFlight)
            | (M::CompleteByTokenAlone, Verb::Complete, Kind::InFlight) => Rec { fence, ..record },
            (M::RenewRevivesReleased, Verb::Renew, Kind::Released)
            | (M::RenewRevivesUnknown, Verb::Renew, Kind::Unknown) => Rec { kind: Kind::InFlight, ..record },
            (M::RenewOverUnknown, Verb::Renew, Kind::Unknown) if foreign => Rec { kind: Kind::Released, ..record },
            (M::RenewOverLive, Verb::Renew, Kind::InFlight) if foreign && restore => Rec { left: 0, ..record },
            (M::BehindByFenceAlone, _, Kind::InFlight | Kind::Released) if foreign && attempt > 0 => {
                Rec { attempt: attempt - 1, ..record }
            }
            (M::BehindByAttemptAlone, _, Kind::InFlight | Kind::Released) if foreign => {
                Rec { fence: fence - 1, ..record }
            }
            (M::CompleteOverFinished, Verb::Complete, Kind::Completed | Kind::Failed) => Rec::NONE,
            (M::RestoreOverFinished, _, Kind::Completed | Kind::Failed) if foreign && restore => {
                Rec { kind: Kind::Released, owner: NOBODY, ..record }
            }
            (M::LateCompletionRefused, Verb::Complete, Kind::Unknown) => Rec { owner: NOBODY, ..record },
            _ => return None,
        })
    }

    fn show_leaver(self, question: &Question) -> Option<Rec> {
        let Question { record, verb, from, fence, .. } = *question;
        Some(match (self, record.kind) {
            (M::ReleaseAnybody, Kind::InFlight | Kind::Unknown) => Rec { owner: from, fence, ..record },
            (M::ReleaseByTokenAlone, Kind::InFlight | Kind::Unknown) => Rec { fence, ..record },
            (M::ReleaseOverFinished, Kind::Completed) => Rec { kind: Kind::InFlight, owner: from, fence, ..record },
            (M::LateReleaseRefused, Kind::Unknown) => Rec { owner: NOBODY, ..record },
            (M::UnaskedIsReleased, _) if verb == Verb::Retract && record.origin == RECOVERING => {
                Rec { origin: AFTER_TAKEOVER, kind: Kind::InFlight, ..record }
            }
            (M::UnmetTakeoverGranted, Kind::InFlight) if verb == Verb::Retract && record.origin == TAKEOVER => {
                Rec { origin: AFTER_TAKEOVER, ..record }
            }
            (M::DeclaredIsRetracted, Kind::Unknown) if verb == Verb::Retract => Rec { kind: Kind::InFlight, ..record },
            _ => return None,
        })
    }

    fn show_person(self, question: &Question) -> Option<Rec> {
        let record = question.record;
        Some(match (self, record.kind) {
            (M::ResolveRunning, Kind::InFlight) => Rec { left: 0, ..record },
            (M::ResolveOverFinished, kind) if kind.is_finished() && question.choice < FORGET => {
                Rec { kind: Kind::Unknown, ..record }
            }
            _ => return None,
        })
    }

    /// What becomes of a release that the code refuses.
    pub(crate) fn unrefused(self, question: &Question) -> Decision {
        (self == M::ShedsUnknown && question.is_cramped).then_some((Reply::Unknown, Rec::NONE))
    }

    /// What the world sees of the decision about `question`.
    pub(crate) fn tamper(self, question: &Question, reply: Reply, after: Rec) -> (Reply, Rec) {
        match reply {
            Reply::Acquired { .. } | Reply::Unknown | Reply::Exhausted if question.verb == Verb::Claim => {
                self.tamper_claim(question, reply, after)
            }
            _ => self.tamper_rest(question, reply, after),
        }
    }

    fn tamper_claim(self, question: &Question, reply: Reply, after: Rec) -> (Reply, Rec) {
        let before = question.record;
        let wrote = after != before;
        match (self, reply) {
            (M::ProposedFenceOnly, Reply::Acquired { attempt, origin, .. }) if wrote => {
                let fence = question.fence;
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

    fn tamper_rest(self, question: &Question, reply: Reply, after: Rec) -> (Reply, Rec) {
        let before = question.record;
        match (self, reply) {
            // The code extended the record that it was shown; the real one lives on.
            (M::RenewAnybody | M::RenewByTokenAlone, Reply::Renewed) => (reply, Rec { left: after.left, ..before }),
            (M::ReleaseAnybody | M::ReleaseByTokenAlone, Reply::Released | Reply::Unknown) => {
                (reply, Rec { owner: before.owner, fence: before.fence, ..after })
            }
            (M::AlreadyNotRecognised, Reply::Already) => (Reply::Lost, after),
            (M::RestoreForgets, Reply::Restored) => (reply, Rec { origin: question.origin, ..after }),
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
            (M::RejectedDeletes, Reply::Released) if question.choice == REJECTED => (reply, Rec::NONE),
            (M::RejectedOpensUnknown, Reply::Released) if question.choice == REJECTED => {
                (reply, Rec { fingerprint: OPEN, ..after })
            }
            (M::RejectedOpensFailed, Reply::Released) if question.choice == REJECTED && before.origin == FRESH => {
                (reply, Rec { fingerprint: OPEN, ..after })
            }
            (M::WithdrawalCounts, Reply::Released) => (reply, Rec { attempt: before.attempt, ..after }),
            (M::WithdrawalRepeats, Reply::Released) if after == before => {
                (reply, Rec { attempt: before.attempt - 1, ..after })
            }
            (M::WithdrawalStaysBound, Reply::Released) if question.verb == Verb::Retract => {
                (reply, Rec { fingerprint: before.fingerprint, ..after })
            }
            (M::ShedsTakeover, Reply::Released) if question.is_cramped => (reply, Rec::NONE),
            _ => (reply, after),
        }
    }
}
