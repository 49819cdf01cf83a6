//! The ledger, to which each charge is appended as its side effect. It is a file outside Redis, so it provides an
//! independent check on the records in Redis.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A charge that was made. The details of its attempt are written in the same line as the side effect, so that a crash
/// cannot separate them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) order: String,
    pub(crate) amount_cents: u64,
    pub(crate) attempt: u32,
    /// Whether this attempt follows a crashed one, which may have charged already.
    pub(crate) takeover: bool,
    /// The process that charged.
    pub(crate) worker: u32,
}

/// A handle for appending charges to the ledger.
#[derive(Debug, Clone)]
pub(crate) struct Ledger(Option<Arc<File>>);

impl Ledger {
    /// Opens the ledger at `path`, and creates an empty one if it does not exist.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(Some(Arc::new(OpenOptions::new().create(true).append(true).open(path)?))))
    }

    /// Returns a ledger that discards its entries, for charges that are never checked. A load that runs for days would
    /// otherwise fill the disk.
    pub(crate) fn forgetful() -> Self {
        Self(None)
    }

    /// Appends a charge, and syncs it to disk before returning. It uses a single write, so that lines from different
    /// processes do not interleave.
    pub(crate) async fn append(&self, entry: &Entry) -> io::Result<()> {
        let Some(file) = self.0.clone() else { return Ok(()) };
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        // A slow disk must not block the runtime's thread, which has to renew leases.
        let written = tokio::task::spawn_blocking(move || {
            (&*file).write_all(&line)?;
            file.sync_all()
        });
        written.await?
    }
}

/// Returns all charges in the order in which they were made. An unreadable line is an error, and is never skipped.
pub(crate) fn read(path: &Path) -> io::Result<Vec<Entry>> {
    let text = std::fs::read_to_string(path)?;
    text.lines().map(|line| serde_json::from_str(line).map_err(io::Error::from)).collect()
}

/// The charges of one order.
pub(crate) fn of_order<'a>(entries: &'a [Entry], order: &str) -> Vec<&'a Entry> {
    entries.iter().filter(|entry| entry.order == order).collect()
}
