//! Calls `confirm.lua`, followed by a shared `WAIT` or `WAITAOF`.

use std::sync::LazyLock;

use idem_core::protocol::{Confirm, ConfirmReply, Written};
use idem_core::store::StoreError;

use super::{Script, ScriptReply, script};
use crate::connection::WaitOutcome;
use crate::error::{RedisCause, RequestError};
use crate::topology::Route;

static CONFIRM: LazyLock<Script> = script!("confirm");

pub(crate) async fn confirm(route: &mut Route<'_>, key: &str, request: &Confirm) -> Result<ConfirmReply, StoreError> {
    let (state, token) = match request.written {
        Written::Claim(token) => ("^1I", Some(token.to_text())),
        Written::Result => ("^1[CF]", None),
        Written::Unknown => ("^1U", None),
        Written::Released => ("^1R", None),
        _ => return Ok(ConfirmReply::NotYet),
    };
    let token = token.as_ref().map_or(&[][..], |token| token);
    let fence = request.fence.to_text();
    let command =
        |name, script: &str| redis::cmd(name).arg(script).arg(1).arg(key).arg(state).arg(&fence[..]).arg(token).take();
    let sent = match route.send_and_wait(|| command("EVALSHA", &CONFIRM.digest), request.level).await {
        Err(RequestError::Code("NOSCRIPT")) => {
            route.send_and_wait(|| command("EVAL", &CONFIRM.source), request.level).await
        }
        sent => sent,
    };
    let (reply, wait) = match sent {
        Err(RequestError::Code("WRONGTYPE")) => return Ok(ConfirmReply::Changed),
        sent => sent?,
    };
    match (ScriptReply::parse(Ok(reply))?.parts().0, wait) {
        ("touched", WaitOutcome::Reached) => Ok(ConfirmReply::Durable),
        ("touched", WaitOutcome::TimedOut) => Ok(ConfirmReply::NotYet),
        ("touched", WaitOutcome::Unsupported(reason)) => {
            Err(StoreError::Config(RedisCause::Setup(reason.into()).into()))
        }
        ("changed", _) => {
            // The script ran on the connection for durability waits, which may have reached a new primary while the
            // connection for calls still leads to the old primary. That would explain the changed record, so retire the
            // connection for calls. Don't do so after a release, because a released record often changes simply because
            // a retry claims it.
            if request.written != Written::Released {
                route.connection.retire();
            }
            Ok(ConfirmReply::Changed)
        }
        _ => Err(RequestError::unexpected_reply().into()),
    }
}
