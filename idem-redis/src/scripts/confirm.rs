//! Calls `confirm.lua`, followed by a shared `WAIT` or `WAITAOF`.

use std::sync::LazyLock;

use idem_core::protocol::{Confirm, ConfirmReply, Written};
use idem_core::store::StoreError;

use super::{Script, WordReply, script};
use crate::connection::Wait;
use crate::error::{RedisCause, RequestError};
use crate::topology::Route;

static SCRIPT: LazyLock<Script> = script!("confirm");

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
    let sent = match route.send_and_wait(|| command("EVALSHA", &SCRIPT.digest), request.level).await {
        Err(RequestError::Word("NOSCRIPT")) => {
            route.send_and_wait(|| command("EVAL", &SCRIPT.text), request.level).await
        }
        sent => sent,
    };
    let (reply, wait) = match sent {
        Err(RequestError::Word("WRONGTYPE")) => return Ok(ConfirmReply::Changed),
        sent => sent?,
    };
    match (WordReply::read(Ok(reply))?.parts().0, wait) {
        ("touched", Wait::Reached) => Ok(ConfirmReply::Durable),
        ("touched", Wait::TimedOut) => Ok(ConfirmReply::NotYet),
        ("touched", Wait::Unsupported(why)) => Err(StoreError::Config(RedisCause::Setup(why.into()).into())),
        ("changed", _) => {
            // The script ran on the connection for durability waits, which may have reached a new primary while the
            // connection for calls still leads to the old primary. That would explain the changed record, so retire the
            // connection for calls. Don't do so after a release, because a released record often changes simply because
            // a retry claims it.
            if request.written != Written::Released {
                route.connection.give_up();
            }
            Ok(ConfirmReply::Changed)
        }
        _ => Err(RequestError::undeclared().into()),
    }
}
