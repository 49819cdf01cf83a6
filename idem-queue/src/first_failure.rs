//! Carries the time of a message's first failure through its redrives.
//!
//! A redrive uses this time to skip messages whose idempotency records may have expired. The records of the steps that
//! completed before the first failure keep aging, so dead-lettering the message again must not reset the time. Times
//! are Unix milliseconds.

use crate::disposition::Reason;
use crate::history::{History, unix_millis};
use crate::message::Message;

/// The header that carries the time. A process that does not know it strips the headers that start with
/// [`Reason::HEADER_PREFIX`] when it dead-letters or redrives a message. This name avoids that prefix, so that such a
/// process preserves the header.
pub(crate) const HEADER: &str = "idem-first-failure";
/// Stands for an unknown time. It is earlier than every real time, so a later failure never replaces it.
pub(crate) const UNKNOWN: u64 = 0;

/// Returns when a dead letter first failed, given its header and the time at which it was written.
pub(crate) fn for_dead_letter(header: Option<&[u8]>, written: Option<u64>) -> u64 {
    let carried = header.and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    carried.into_iter().chain(written).min().unwrap_or(UNKNOWN)
}

/// Returns when a message that is about to be dead-lettered first failed.
pub(crate) fn for_delivery(header: Option<&[u8]>, history: History) -> u64 {
    for_dead_letter(header, Some(history.first_retry().unwrap_or_else(unix_millis)))
}

/// Removes the header unless the message is a dead letter, so that a handler receives a redriven message unchanged.
pub(crate) fn strip_header(mut message: Message) -> Message {
    if message.header(Reason::HEADER).is_none() {
        message.headers.retain(|(name, _)| name != HEADER);
    }
    message
}
