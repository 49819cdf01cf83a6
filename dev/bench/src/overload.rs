//! More calls than the store can serve: in a burst, and as a sustained load.

pub(crate) mod burst;
pub(crate) mod sustained;

use std::time::Duration;

use idem::store::protocol::{InspectReply, Status};
use idem::{Engine, RedisStore};
use test_support::RedisServer;

use crate::failure::Failure;

/// How long deferred writes may take after the last call has returned.
pub(crate) const SHUTDOWN: Duration = Duration::from_secs(30);

async fn blocked_keys(server: &RedisServer) -> Result<usize, Failure> {
    let records = server.command(&["DBSIZE"])?.int().unwrap_or(0);
    count_blocked(&Engine::new(RedisStore::from_url(&server.url())?), records).await
}

/// Counts the records that are in flight or look crashed, in a store that holds `records`.
pub(crate) async fn count_blocked(engine: &Engine, records: i64) -> Result<usize, Failure> {
    let mut listing = engine.list(None);
    let mut listed = 0;
    let mut blocked = 0;
    while let Some(page) = listing.next_page().await? {
        for found in page {
            let InspectReply::Known(record) = found.reply else { return Err("a record is unreadable".into()) };
            listed += 1;
            blocked += usize::from(matches!(record.status, Status::InFlight { .. } | Status::Crashed));
        }
    }
    if listed < records { Err("the listing is incomplete".into()) } else { Ok(blocked) }
}
