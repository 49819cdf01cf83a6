//! What the commands print about a record, apart from its result.

use std::time::{Duration, UNIX_EPOCH};

use idem::store::protocol::{InspectReply, Inspection, Status};
use idem::{Fence, Identity};

use crate::error::{Error, Exit};
use crate::{id, output, text};

/// The JSON form of a record. The optional fields are null if it is corrupt.
#[derive(serde::Serialize)]
pub(crate) struct Summary<'a> {
    id: &'a str,
    operation: &'a str,
    status: &'static str,
    fence: Option<u64>,
    attempt: Option<u32>,
    started_at: Option<String>,
    age_seconds: Option<u64>,
    ttl_seconds: Option<u64>,
}

impl<'a> Summary<'a> {
    pub(crate) fn new(identity: &'a Identity, reply: &InspectReply) -> Self {
        let known = known(reply);
        Self {
            id: identity.text(),
            operation: identity.name(),
            status: status(reply),
            fence: known.map(|known| known.fence.get()),
            attempt: known.map(|known| known.attempt),
            started_at: known.and_then(|known| started_at(known.fence)),
            age_seconds: known.map(|known| known.age().as_secs()),
            ttl_seconds: known.and_then(|known| known.expires_in).map(|ttl| ttl.as_secs()),
        }
    }
}

pub(crate) fn known(reply: &InspectReply) -> Option<&Inspection> {
    if let InspectReply::Known(known) = reply { Some(known) } else { None }
}

pub(crate) fn status(reply: &InspectReply) -> &'static str {
    known(reply).map_or("corrupt", |known| known.status.as_str())
}

pub(crate) fn ttl(known: &Inspection) -> String {
    known.expires_in.map_or_else(|| "none".to_owned(), text::duration)
}

pub(crate) fn not_found() -> Error {
    Exit::NotFound.because("no such record, so the next call runs; if you expected one, check the ID and the prefix")
}

/// A fencing token is the time of its claim in microseconds.
fn started_at(fence: Fence) -> Option<String> {
    const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);
    let time = Duration::from_micros(fence.get());
    (time < YEAR_10000).then(|| humantime::format_rfc3339_seconds(UNIX_EPOCH + time).to_string())
}

/// Renders the record as labelled lines, followed by `more` of them.
pub(crate) fn describe(identity: &Identity, reply: &InspectReply, more: &[[&str; 2]]) -> String {
    let mut rows = vec![("Operation", identity.name().to_owned())];
    rows.push(("Status", format!("{}: {}", status(reply), meaning(reply))));
    if let Some(known) = known(reply) {
        let started =
            started_at(known.fence).map(|at| ("Started", format!("{at} ({} ago)", text::duration(known.age()))));
        rows.extend([("Fence", known.fence.to_string()), ("Attempt", known.attempt.to_string())]);
        rows.extend(started.into_iter().chain([("TTL", ttl(known))]));
    }
    let table = output::table(rows.iter().map(|(label, value)| [*label, value.as_str()]).chain(more.iter().copied()));
    // The ID stays outside the table, because wrapping would make it impossible to paste.
    format!("ID         {}\n{}", id::quote(identity), output::wrapped(table))
}

fn meaning(reply: &InspectReply) -> String {
    if let InspectReply::Corrupt(corrupt) = reply {
        return corrupt.to_string();
    }
    match known(reply).map(|known| known.status) {
        Some(Status::InFlight { left }) => return format!("its lease is valid for another {}", text::duration(left)),
        Some(Status::Crashed) => "the lease expired, and the side effect may have happened",
        Some(Status::Unknown) => "the side effect may or may not have happened",
        Some(Status::Released) => "the attempt returned an error, or an operator freed the key",
        Some(Status::Completed) => "the operation finished",
        Some(Status::Failed) => "the operation finished with a final error",
        _ => "this version cannot explain the status",
    }
    .to_owned()
}
