//! Keeps a call that must not repeat from starting on a server that evicts records.
//!
//! On such a server, a missing record does not prove that the key is new. A record that exists still tells its key's
//! history, so it is served as usual.

use bytes::Bytes;
use futures_util::future::join_all;
use idem_core::protocol::{Claim, ClaimReply};
use idem_core::store::StoreError;

use crate::connection::Purpose;
use crate::error::eviction_refusal;
use crate::scripts;
use crate::topology::{Route, Topology};

/// Returns the location of a primary that evicts records.
pub(crate) async fn find_primary(topology: &Topology) -> Option<String> {
    let primaries = topology.known_primaries();
    let checks = primaries.iter().map(|node| async move {
        let connection = node.connection(Purpose::Calls).await.ok()?;
        node.check_eviction(&connection).await.then(|| node.endpoint().location())
    });
    join_all(checks).await.into_iter().flatten().next()
}

/// Decides a claim that has met the evicting server at `location`, and fails if its key is new.
///
/// Returns `None` if that server has redirected a new key to one that does not evict, to which `route` then leads.
pub(crate) async fn claim_existing(
    route: &mut Route<'_>,
    key: &str,
    request: &Claim,
    first: &Bytes,
    location: String,
) -> Result<Option<ClaimReply>, StoreError> {
    let began_at_evicting_server = route.connection.evicts();
    route.avoids_eviction = false;
    // One script both looks and claims, because the record could be evicted between two requests.
    let reply = scripts::claim_existing(route, key, request, first).await?;
    route.avoids_eviction = true;
    if reply.is_some() || (began_at_evicting_server && !route.connection.evicts()) {
        Ok(reply)
    } else {
        Err(StoreError::Unavailable(eviction_refusal(&location).into()))
    }
}
