//! What a failure hook receives.

use std::error::Error as StdError;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::disposition::Disposition;
use crate::message::Message;

/// A delivery that did not succeed, as passed to [`Consumer::on_failure`](crate::Consumer::on_failure).
#[non_exhaustive]
pub struct Failure<'a> {
    /// The message.
    pub message: &'a Message,
    /// The handler's error, or `None` for a panic, a timeout, a crash or an unparsable payload.
    pub error: Option<&'a (dyn StdError + 'static)>,
    /// Describes the failure and its causes. It may contain user data, so the `Debug` output omits it.
    pub description: &'a str,
    /// What the consumer is about to do.
    pub disposition: &'a Disposition,
}

type Callback = dyn Fn(&Failure<'_>) + Send + Sync;

pub(crate) struct Hook(pub(crate) AssertUnwindSafe<Box<Callback>>);

impl Hook {
    pub(crate) fn call(&self, failure: &Failure<'_>) {
        if catch_unwind(AssertUnwindSafe(|| (self.0.0)(failure))).is_err() {
            tracing::error!("the consumer's failure hook panicked");
        }
    }
}

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hook")
    }
}

impl fmt::Debug for Failure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Failure").field("disposition", self.disposition).finish_non_exhaustive()
    }
}
