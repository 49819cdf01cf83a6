//! Calls `complete.lua`.

use std::sync::LazyLock;

use idem_core::protocol::{Complete, CompleteReply};

use super::{Script, corrupt, script};
use crate::error::RequestError;
use crate::topology::Route;

static COMPLETE: LazyLock<Script> = script!("complete");

pub(crate) async fn complete(
    route: &mut Route<'_>,
    key: &str,
    request: &Complete,
) -> Result<CompleteReply, RequestError> {
    let reply = COMPLETE.call(route, key, request.kept.payload.len(), |command| {
        let claimed = request.record.to_bytes();
        let finished = request.finished().to_bytes();
        command.arg(&claimed[..]).arg(&finished[..]).arg(request.retention).arg(u8::from(request.restore));
    });
    Ok(match reply.await?.parts() {
        ("completed", None) => CompleteReply::Completed,
        ("already", None) => CompleteReply::Already,
        ("restored", None) => CompleteReply::Restored,
        ("absent", None) => CompleteReply::Absent,
        ("lost", None) => CompleteReply::Lost,
        other => CompleteReply::Corrupt(corrupt(other)?),
    })
}
