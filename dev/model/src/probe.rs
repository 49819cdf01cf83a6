//! Checks that no key is stuck. Once its lease has expired, an unfinished record must admit a new call. If its outcome
//! is unknown, it must admit a call that recovers, and any call after an operator has freed it.

use idem_core::protocol::OnCrash::{self, Recover, Refuse, Rerun};

use crate::decision::Query;
use crate::network::{Command, FORGET, RUN_AGAIN};
use crate::record::{Kind, Rec, STRANGER};
use crate::replies::Reply;
use crate::server::Server;
use crate::verdict::{Verdict, need};
use crate::world::TICK;

impl Server {
    /// Checks `record` as it will be when its lease has expired.
    pub(crate) fn probe(&mut self, record: Rec) -> Verdict {
        let over = match record.kind {
            Kind::None => return Ok(()),
            Kind::InFlight => Rec { left: u8::try_from(u64::from(record.floor) / TICK).unwrap_or(u8::MAX), ..record },
            _ => record,
        };
        if let Some(known) = self.probed.get(&over) {
            return *known;
        }
        let verdict = self.opens(over);
        self.probed.insert(over, verdict);
        verdict
    }

    fn opens(&mut self, record: Rec) -> Verdict {
        let ended = record.kind.is_finished();
        for policy in [Rerun, Refuse, Recover] {
            let fits = match self.visit(record, (Command::Claim, 0), policy, 0).0 {
                Reply::Replay { .. } => ended,
                Reply::Acquired { .. } => !ended,
                // Only an unfinished record can block a call, and never one that recovers.
                Reply::Unknown => !ended && policy != Recover,
                _ => false,
            };
            need(fits, "a key is stuck")?;
        }
        if !ended {
            for choice in [RUN_AGAIN, FORGET] {
                let freed = self.visit(record, (Command::Resolve, choice), Rerun, 0).1;
                // Also for a caller that refuses crashes and allows one attempt.
                let reply = self.visit(freed, (Command::Claim, 0), Refuse, 1).0;
                need(matches!(reply, Reply::Acquired { .. }), "a key is stuck after an operator has freed it")?;
            }
        }
        Ok(())
    }

    fn visit(&mut self, record: Rec, (command, choice): (Command, u8), policy: OnCrash, limit: u8) -> (Reply, Rec) {
        let fence = if command == Command::Claim { 0 } else { record.fence };
        let query = Query {
            record,
            command,
            from: STRANGER,
            restore: false,
            choice,
            fence,
            attempt: 0,
            origin: 0,
            policy,
            limit,
            is_cramped: false,
        };
        self.query(query).expect("the server is never out of memory during a probe")
    }
}
