//! Calls `resolve.lua`.

use std::sync::LazyLock;

use bytes::Bytes;
use idem_core::Fingerprint;
use idem_core::protocol::{Resolution, Resolve, ResolveReply};
use idem_core::record::{Record, State};

use super::{Script, corrupt, script};
use crate::error::RequestError;
use crate::topology::Route;

static RESOLVE: LazyLock<Script> = script!("resolve");

pub(crate) async fn resolve(route: &mut Route<'_>, key: &str, request: &Resolve) -> Result<ResolveReply, RequestError> {
    let (action, finished) = match &request.resolution {
        Resolution::Finished(ending, kept) => {
            let state = State::finished(*ending, kept.clone());
            // The fingerprint and the attempt number are placeholders. The script keeps those of the stored record.
            let fingerprint = Some(Fingerprint::from_bytes([0; 16]));
            ("finished", Record { fingerprint, fence: request.fence, attempt: 1, state }.to_bytes())
        }
        Resolution::RunAgain => ("run_again", Bytes::new()),
        Resolution::Forget => ("forget", Bytes::new()),
        Resolution::ForgetRunning => ("forget_running", Bytes::new()),
        _ => return Err(RequestError::unexpected_reply()),
    };
    let reply = RESOLVE.call(route, key, finished.len(), |command| {
        command.arg(&request.fence.to_text()).arg(action).arg(&finished[..]).arg(request.ttl).arg(request.is_ttl_exact);
    });
    Ok(match reply.await?.parts() {
        ("resolved", None) => ResolveReply::Resolved,
        ("running", None) => ResolveReply::Running,
        ("changed", None) => ResolveReply::Changed,
        ("absent", None) => ResolveReply::Absent,
        other => ResolveReply::Corrupt(corrupt(other)?),
    })
}
