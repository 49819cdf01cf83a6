//! The journal: a file outside the store to which workers and the provider append their calls and side effects.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// Microseconds on the monotonic clock, which all processes on a host share.
pub(super) type Time = i64;
pub(super) const SECOND: Time = 1_000_000;
/// The lease of a call, unless an option extends it.
pub(super) const LEASE: Time = 2 * SECOND;

pub(super) fn now() -> Time {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec * SECOND + time.tv_nsec / 1000
}

/// Identifies one delivery of a key. A body returns its own ID, so a replay names the call that produced it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct CallId {
    pub(super) key: u32,
    pub(super) number: u32,
}

impl CallId {
    /// The number under which the settling job logs its decisions.
    pub(super) const JOB: u32 = u32::MAX;
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Entry {
    Event(Event),
    /// The worker's runtime ran at less than half speed, because it was frozen or the host was overloaded.
    Stall {
        worker: usize,
        start: Time,
        end: Time,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Event {
    pub(super) at: Time,
    pub(super) worker: usize,
    pub(super) call: CallId,
    pub(super) step: Step,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Called,
    /// The body performed its side effect.
    Effect {
        fence: u64,
        attempt: u32,
        takeover: bool,
        identity: String,
    },
    /// The body failed before its side effect.
    Declined,
    /// The body returned its result to idem.
    Finished,
    /// The body of a payment started.
    Started {
        fence: u64,
        identity: String,
        scenario: String,
    },
    /// The provider moved money for this call, `with` a card or a provider key.
    Moved {
        cents: u64,
        with: String,
    },
    /// `recover` or the scanning job found the refund.
    Recovered,
    /// `recover` found no refund.
    FoundNothing,
    /// The scanning job found no refund for the attempt with this fencing token.
    Rejected {
        fence: u64,
    },
    Returned(Reply),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Reply {
    /// The result of the call `of`, stored at the policy's durability level.
    Stored {
        of: CallId,
    },
    /// The result of the call `of`, which idem reported as not stored or not durable.
    Unconfirmed {
        of: CallId,
    },
    /// The receipt for the money that the call `of` moved.
    Paid {
        of: CallId,
    },
    /// The outcome of a payment is unknown.
    Blocked,
    /// The body failed on request, before its side effect.
    Declined,
    /// The store was reachable, but could not confirm the claim.
    NotDurable,
    Exhausted,
    /// The caller dropped the call, and with it the body.
    Cancelled,
    /// The caller dropped an HTTP request or a detached call, whose body continues.
    Disconnected,
    /// The store was unavailable, or did not reply.
    StoreError(String),
    /// A conflict, or another error that faults are expected to cause.
    Failed(String),
    /// An error that no fault should cause, such as a mismatch or a corrupt record.
    Unexpected(String),
}

impl Reply {
    /// Classifies an error of idem by the label of its `kind`.
    pub(super) fn of_error(kind: &str, details: String) -> Self {
        match kind {
            "not_durable" => Self::NotDurable,
            "exhausted" => Self::Exhausted,
            "conflict" | "lease_lost" | "unrecorded" => Self::Failed(kind.into()),
            "store_error" => Self::StoreError(details),
            _ => Self::Unexpected(details),
        }
    }
}

#[derive(Debug)]
pub(super) struct Writer(File);

impl Writer {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        File::options().append(true).open(path).map(Self)
    }

    pub(super) fn log(&self, worker: usize, call: CallId, step: Step) {
        self.append(&Entry::Event(Event { at: now(), worker, call, step }));
    }

    /// Appends `entry` in one write. Exits on failure, since a journal with gaps proves nothing.
    pub(super) fn append(&self, entry: &Entry) {
        // The leading newline separates this entry from one that a killed worker left incomplete.
        let line = serde_json::to_string(entry).map(|json| format!("\n{json};\n"));
        if let Err(error) = line.map_err(io::Error::from).and_then(|line| (&self.0).write_all(line.as_bytes())) {
            let _ = writeln!(io::stderr(), "cannot write the journal: {error}");
            std::process::exit(2);
        }
    }
}

/// Follows the journal while workers append to it.
#[derive(Debug)]
pub(super) struct Reader {
    file: BufReader<File>,
    line: String,
}

impl Reader {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: BufReader::new(File::open(path)?), line: String::new() })
    }

    /// Returns the entries that were completed since the last call.
    pub(super) fn read(&mut self) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        while self.file.read_line(&mut self.line)? > 0 && self.line.ends_with('\n') {
            if let Some(json) = self.line.strip_suffix(";\n") {
                entries.push(serde_json::from_str(json)?);
            }
            self.line.clear();
        }
        Ok(entries)
    }
}
