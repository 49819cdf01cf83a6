//! Calls `release.lua`.

use std::sync::LazyLock;

use idem_core::protocol::{GivenUp, Release, ReleaseReply};

use super::{Script, corrupt, script, unknown_ttl};
use crate::error::RequestError;
use crate::topology::Route;

static RELEASE: LazyLock<Script> = script!("release");

pub(crate) async fn release(route: &mut Route<'_>, key: &str, request: &Release) -> Result<ReleaseReply, RequestError> {
    let reply = RELEASE.call(route, key, 0, |command| {
        command.arg(&request.token.to_text());
        match request.fence {
            Some(fence) => command.arg(&fence.to_text()),
            None => command.arg(""),
        };
        command.arg(given_up_name(request.given_up)).arg(request.ttl).arg(unknown_ttl(request.ttl));
    });
    Ok(match reply.await?.parts() {
        ("released", None) => ReleaseReply::Released,
        ("unknown", None) => ReleaseReply::Unknown,
        ("unchanged", None) => ReleaseReply::Unchanged,
        other => ReleaseReply::Corrupt(corrupt(other)?),
    })
}

/// Returns the name of `given_up` in `release.lua`. An unrecognized variant is recorded as an unknown outcome, which
/// blocks the key.
const fn given_up_name(given_up: GivenUp) -> &'static str {
    match given_up {
        GivenUp::Released => "released",
        GivenUp::Rejected => "rejected",
        _ => "unknown",
    }
}
