//! Calls `renew.lua`.

use std::sync::LazyLock;

use idem_core::protocol::{Renew, RenewReply};

use super::{Script, corrupt, script};
use crate::error::RequestError;
use crate::topology::Route;

static RENEW: LazyLock<Script> = script!("renew");

pub(crate) async fn renew(route: &mut Route<'_>, key: &str, request: &Renew) -> Result<RenewReply, RequestError> {
    let claimed = request.record.to_bytes();
    let reply = RENEW.call(route, key, claimed.len(), |command| {
        command.arg(&claimed[..]).arg(request.ttl).arg(u8::from(request.restore));
    });
    Ok(match reply.await?.parts() {
        ("renewed", None) => RenewReply::Renewed,
        ("restored", None) => RenewReply::Restored,
        ("unknown", None) => RenewReply::Unknown,
        ("absent", None) => RenewReply::Absent,
        ("lost", None) => RenewReply::Lost,
        other => RenewReply::Corrupt(corrupt(other)?),
    })
}
