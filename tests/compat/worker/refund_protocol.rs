//! The lines of JSON that a test sends to a worker whose arguments are a store's URL and the path of a ledger.

use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Refund {
        number: u32,
        fault: Option<Fault>,
    },
    /// Runs the scanning job once.
    Job {
        age: Duration,
    },
}

/// What happens while the request is pending at the provider.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Fault {
    Timeout,
    Crash,
    /// The provider saves a 500 under the key.
    ServerError,
}
