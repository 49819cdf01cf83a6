//! The history that the invariants need.

use std::hash::{Hash, Hasher};

use crate::record::{Kind, Rec};

/// The history of a state. A set of workers has one bit per worker. A single worker is stored as its index plus one, so
/// that 0 means none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Past {
    /// The highest fencing token and attempt number that were granted. A withdrawn claim is not an attempt.
    pub(crate) fence: u8,
    pub(crate) attempt: u8,
    /// The highest fencing token under which a body has started.
    pub(crate) began_under: u8,
    /// The workers that were granted a claim, and the most recent of them.
    pub(crate) granted: u8,
    pub(crate) last: u8,
    /// The worker whose claim was last released, by itself or by an operator, unless another claim has followed.
    pub(crate) let_go: u8,
    /// The worker whose result is stored.
    pub(crate) result: u8,
    /// The workers whose bodies have started, and those of them that have since completed or released their claim.
    pub(crate) began: u8,
    pub(crate) spoke: u8,
    /// In worlds with rejections, whether an attempt has failed with an error that may have followed its side effect.
    pub(crate) has_failed: bool,
    /// The workers whose `recover` lookup found the side effect.
    pub(crate) found: u8,
    /// The workers whose claims have left no trace, because their record was lost, has expired or was deleted.
    pub(crate) gone: u8,
    /// The attempts that were recorded as unknown, or that another worker has claimed to recover. No body may run until
    /// they are in `decided`.
    pub(crate) questioned: u8,
    /// The attempts with an unknown outcome after which a policy, a `recover` lookup or an operator allowed another
    /// run.
    pub(crate) decided: u8,
    /// The values of `granted` and `questioned` when the replica stopped replicating.
    pub(crate) known: u8,
    pub(crate) known_questioned: u8,
    /// The number of requests that operators have made.
    pub(crate) resolutions: u8,
    pub(crate) forgettings: u8,
    /// The losses that have occurred, with one bit per [`Loss`].
    losses: u8,
}

/// An event that suspends some of the guarantees.
#[derive(Clone, Copy)]
pub(crate) enum Loss {
    /// The server lost the record, or failed over to an older one.
    Vanished = 1,
    /// The record expired.
    Expired = 2,
    /// A release deleted the record, because the server was out of memory.
    Shed = 4,
    /// An operator deleted a result.
    Deleted = 8,
    /// An operator freed a claim whose lease was valid. The record remains.
    Forced = 16,
    /// An operator allowed the next call to run, which resets the attempt count. The record remains.
    Recounted = 32,
}

impl Past {
    pub(crate) const NOTHING: Self = Self {
        fence: 0,
        attempt: 0,
        began_under: 0,
        granted: 0,
        last: 0,
        let_go: 0,
        result: 0,
        began: 0,
        spoke: 0,
        has_failed: false,
        found: 0,
        gone: 0,
        questioned: 0,
        decided: 0,
        known: 0,
        known_questioned: 0,
        resolutions: 0,
        forgettings: 0,
        losses: 0,
    };

    pub(crate) fn note(&mut self, loss: Loss) {
        self.losses |= loss as u8;
    }

    pub(crate) fn has_seen(&self, loss: Loss) -> bool {
        self.losses & loss as u8 != 0
    }

    /// Returns whether no record has been lost, has expired or has been deleted.
    pub(crate) fn lost_nothing(&self) -> bool {
        self.losses & !(Loss::Forced as u8 | Loss::Recounted as u8) == 0
    }

    /// Returns whether [`lost_nothing`](Self::lost_nothing) holds and no operator has freed a running claim. Only then
    /// is a worker with a valid lease certain to own its key.
    pub(crate) fn keeps_owners(&self) -> bool {
        self.losses & !(Loss::Recounted as u8) == 0
    }

    /// Returns whether each new fencing token must exceed all earlier ones. Any loss except an expiry or a reset of the
    /// attempt count ends that guarantee. An expiry does not, because older messages are lost with the record, and the
    /// hosts' clocks differ by less than the retention.
    pub(crate) fn remembers_fences(&self) -> bool {
        self.losses & !(Loss::Expired as u8 | Loss::Recounted as u8) == 0
    }

    /// Notes that the record is gone, which ends the guarantees that depended on it.
    pub(crate) fn lose(&mut self, loss: Loss) {
        self.note(loss);
        self.result = 0;
        self.let_go = 0;
        self.questioned = 0;
        // A release that deletes the record has reported its own attempt, and must not hide earlier open ones.
        self.gone |= if matches!(loss, Loss::Shed) { 0 } else { self.granted };
    }

    /// Promotes a replica that holds `record`. The claims that it has not received count as lost.
    pub(crate) fn fail_over(&mut self, record: Rec) {
        self.note(Loss::Vanished);
        self.result = if record.kind.is_finished() { record.owner + 1 } else { 0 };
        self.let_go = if record.kind == Kind::Released { record.owner + 1 } else { 0 };
        self.gone |= self.granted & !self.known;
        self.questioned &= self.known_questioned;
        self.known = 0;
        self.known_questioned = 0;
    }

    /// Returns the attempts that may have had their side effect, and have no recorded outcome.
    pub(crate) fn open(&self) -> u8 {
        self.began & !self.spoke & !self.gone
    }

    /// Returns the open attempts after which no other run has been allowed yet.
    pub(crate) fn undecided(&self) -> u8 {
        self.open() & !self.decided
    }
}

// Hashes three words, because a derived implementation would dominate the run time.
impl Hash for Past {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { fence, attempt, began_under, granted, last, let_go, result, began, .. } = *self;
        hasher.write_u64(u64::from_le_bytes([fence, attempt, began_under, granted, last, let_go, result, began]));
        let Self { spoke, found, gone, questioned, decided, known, known_questioned, losses, .. } = *self;
        hasher.write_u64(u64::from_le_bytes([
            spoke,
            found,
            gone,
            questioned,
            decided,
            known,
            known_questioned,
            losses,
        ]));
        let releases = u8::from(self.has_failed) << 6;
        hasher.write_u16(u16::from_le_bytes([self.resolutions | releases, self.forgettings]));
    }
}
