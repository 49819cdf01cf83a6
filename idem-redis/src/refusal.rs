//! Keeps a call that must not repeat from starting on a server that may lose records.
//!
//! On such a server, a missing record does not prove that the key is new. A record that exists still tells its key's
//! history, so it is served as usual.

use std::time::Instant;

use bytes::Bytes;
use futures_util::future::join_all;
use idem_core::protocol::{Claim, ClaimReply};
use idem_core::store::{Flaw, StoreError};

use crate::connection::Purpose;
use crate::risks::Risks;
use crate::scripts;
use crate::topology::{Route, Topology};

/// Fails if a primary has one of the `refused` risks. A connection that was opened after `since` has just read the
/// server's settings, so it does not read them again.
pub(crate) async fn check_primaries(topology: &Topology, refused: Risks, since: Instant) -> Result<(), Flaw> {
    let primaries = topology.known_primaries();
    let checks = primaries.iter().map(|node| async move {
        let connection = node.connection(Purpose::Calls).await.ok()?;
        if connection.is_older_than(since) || connection.risks().is_stale() {
            node.check_risks(&connection).await;
        }
        let found = connection.risks().among(refused);
        (!found.is_empty()).then(|| Flaw::MayLoseRecords(found.refusal(&node.endpoint().location())))
    });
    join_all(checks).await.into_iter().flatten().next().map_or(Ok(()), Err)
}

/// Decides a claim that has met a server which may lose records, and fails with `refusal` if its key is new.
///
/// Returns `None` if that server has redirected a new key to a sound one, to which `route` then leads.
pub(crate) async fn claim_existing(
    route: &mut Route<'_>,
    key: &str,
    request: &Claim,
    first: &Bytes,
    refusal: String,
) -> Result<Option<ClaimReply>, StoreError> {
    let avoided = route.avoided;
    let is_sound = |route: &Route<'_>| route.connection.risks().among(avoided).is_empty();
    let began_at_sound_server = is_sound(route);
    route.avoided = Risks::NONE;
    // One script both looks and claims, because the record could be lost between two requests.
    let reply = scripts::claim_existing(route, key, request, first).await?;
    route.avoided = avoided;
    if reply.is_some() || (!began_at_sound_server && is_sound(route)) {
        Ok(reply)
    } else {
        Err(StoreError::Unavailable(Flaw::MayLoseRecords(refusal).into()))
    }
}
