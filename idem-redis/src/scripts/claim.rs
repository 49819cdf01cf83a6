//! Calls `claim.lua`.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use idem_core::protocol::{Claim, ClaimReply, Grant, OnCrash};
use idem_core::record::{Record, attempt_text};
use redis::Value;

use super::{Script, ScriptReply, corrupt, script, unknown_ttl};
use crate::error::RequestError;
use crate::topology::Route;

static CLAIM: LazyLock<Script> = script!("claim");

/// Decides a claim in any state of the key. `first` is the encoded record to write if this is the key's first attempt.
pub(crate) async fn claim(
    route: &mut Route<'_>,
    key: &str,
    request: &Claim,
    first: &Bytes,
) -> Result<ClaimReply, RequestError> {
    decode(&send(route, key, request, first, false).await?)
}

/// Like [`claim`], but writes nothing and returns `None` if the key is new.
pub(crate) async fn claim_existing(
    route: &mut Route<'_>,
    key: &str,
    request: &Claim,
    first: &Bytes,
) -> Result<Option<ClaimReply>, RequestError> {
    let reply = send(route, key, request, first, true).await?;
    if matches!(reply.parts(), ("new", None)) { Ok(None) } else { decode(&reply).map(Some) }
}

fn send(
    route: &mut Route<'_>,
    key: &str,
    request: &Claim,
    first: &Bytes,
    refuses_new_key: bool,
) -> impl Future<Output = Result<ScriptReply, RequestError>> {
    CLAIM.call(route, key, first.len(), move |command| {
        command.arg(&first[..]).arg(request.ttl).arg(request.lease).arg(on_crash(request.on_crash));
        match request.max_attempts {
            Some(max_attempts) => command.arg(&attempt_text(max_attempts)),
            None => command.arg(""),
        };
        command.arg(unknown_ttl(request.ttl));
        match request.recover_after {
            Some(recover_after) => command.arg(recover_after),
            None => command.arg(""),
        };
        if refuses_new_key {
            command.arg("existing");
        }
    })
}

fn decode(reply: &ScriptReply) -> Result<ClaimReply, RequestError> {
    Ok(match reply.parts() {
        ("acquired", Some(Value::BulkString(raw))) => {
            reply_from_record(raw, |record| Grant::of(record).map(ClaimReply::Acquired))?
        }
        ("replay", Some(Value::BulkString(raw))) => reply_from_record(raw, ClaimReply::of_finished)?,
        ("unknown", Some(Value::BulkString(raw))) => {
            reply_from_record(raw, |record| Some(ClaimReply::Unknown { fence: record.fence }))?
        }
        ("in_flight", Some(&Value::Int(millis))) => {
            ClaimReply::InFlight { left: Duration::from_millis(millis.unsigned_abs()) }
        }
        ("settling", Some(&Value::Int(millis))) => {
            ClaimReply::Settling { left: Duration::from_millis(millis.unsigned_abs()) }
        }
        ("exhausted", None) => ClaimReply::Exhausted,
        ("mismatch", None) => ClaimReply::Mismatch,
        ("stale", None) => ClaimReply::Stale,
        other => ClaimReply::Corrupt(corrupt(other)?),
    })
}

/// Returns the crash policy's name in `claim.lua`. An unrecognized variant is treated as `Refuse`.
const fn on_crash(policy: OnCrash) -> &'static str {
    match policy {
        OnCrash::Rerun => "rerun",
        OnCrash::Recover => "recover",
        _ => "refuse",
    }
}

/// Decodes the record that the script returned, and converts it to a reply with `to_reply`.
fn reply_from_record(raw: &[u8], to_reply: impl Fn(&Record) -> Option<ClaimReply>) -> Result<ClaimReply, RequestError> {
    match Record::from_bytes(&Bytes::copy_from_slice(raw)) {
        Ok(record) => to_reply(&record).ok_or_else(RequestError::unexpected_reply),
        Err(corrupt) => Ok(ClaimReply::Corrupt(corrupt)),
    }
}
