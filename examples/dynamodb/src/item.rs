//! How a record is laid out in an item.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use aws_sdk_dynamodb::types::AttributeValue::{self, B, N, S};
use idem::Identity;
use idem::store::protocol::{self, Cursor, Found, InspectReply, List, Stored};
use idem::store::record::{Corrupt, Record};
use uuid::Uuid;

/// DynamoDB deletes an item by its own clock, which may be ahead of the callers', so that happens this much later.
const DELETION_DELAY_SECONDS: u64 = 3600;

pub(crate) type Item = HashMap<String, AttributeValue>;

/// A decoded item, which may have expired.
pub(crate) struct Row {
    pub(crate) record: Record,
    version: String,
    expires_ms: u64,
}

impl Row {
    pub(crate) fn decode(identity: &Identity, item: &Item) -> Result<Self, Corrupt> {
        let attributes = ["identity", "record", "version", "expires_ms"].map(|name| item.get(name));
        let [Some(S(text)), Some(B(record)), Some(S(version)), Some(N(expires_ms))] = attributes else {
            return Err(Corrupt::ForeignType);
        };
        if text != identity.text() {
            return Err(Corrupt::ForeignType);
        }
        Ok(Self {
            record: Record::from_bytes(&record.as_ref().to_vec().into())?,
            version: version.clone(),
            expires_ms: expires_ms.parse().map_err(|_| Corrupt::Unreadable)?,
        })
    }

    /// Returns the record and its remaining TTL, unless it has expired. DynamoDB can keep an expired item for days.
    pub(crate) fn live(&self) -> Option<Stored<'_>> {
        let ttl = self.expires_ms.saturating_sub(now_ms());
        (ttl > 0).then_some(Stored { record: &self.record, left: Some(ttl) })
    }
}

/// Returns the item for `record`, with a TTL in milliseconds.
pub(crate) fn encode(identity: &Identity, record: &Record, ttl: u64) -> Item {
    let expires_ms = now_ms() + ttl;
    let mut item = key(identity);
    item.extend([
        ("identity".into(), S(identity.text().into())),
        ("record".into(), B(record.to_bytes().to_vec().into())),
        // The record cannot serve as its own version, because a renewal leaves it unchanged. A counter would restart
        // after a deletion.
        ("version".into(), S(Uuid::new_v4().simple().to_string())),
        ("expires_ms".into(), N(expires_ms.to_string())),
        ("delete_at".into(), N((expires_ms / 1000 + DELETION_DELAY_SECONDS).to_string())),
    ]);
    item
}

/// Returns the condition that an item is still the one that was `seen`, and the values that it refers to.
pub(crate) fn is_unchanged(seen: Option<&Row>) -> (&'static str, Option<Item>) {
    match seen {
        Some(row) => ("version = :seen", Some(Item::from([(":seen".into(), S(row.version.clone()))]))),
        None => ("attribute_not_exists(id)", None),
    }
}

/// Returns an item's key, which is a 128-bit digest of its identity. A scan resumes from a key, and a [`Cursor`] holds
/// only that much.
pub(crate) fn key(identity: &Identity) -> Item {
    Item::from([("id".into(), S(identity.downstream_key("idem.dynamodb.id")))])
}

pub(crate) fn key_of_cursor(Cursor(id): Cursor) -> Item {
    Item::from([("id".into(), S(format!("{id:032x}")))])
}

/// Returns the cursor that resumes a scan after `key`, or `None` for the key of a foreign item.
pub(crate) fn cursor(key: &Item) -> Option<Cursor> {
    let cursor = Cursor(u128::from_str_radix(key.get("id")?.as_s().ok()?, 16).ok()?);
    (key_of_cursor(cursor) == *key).then_some(cursor)
}

/// Returns the entry for `item` in a listing, unless it has expired, has no identity or belongs to another operation.
pub(crate) fn list(item: &Item, request: &List) -> Option<Found> {
    let identity = Identity::from_text(item.get("identity")?.as_s().ok()?)?;
    if request.name.as_deref().is_some_and(|name| name != identity.name()) {
        return None;
    }
    let reply = match Row::decode(&identity, item) {
        Ok(row) => protocol::inspect(Some(row.live()?)),
        Err(corrupt) => InspectReply::Corrupt(corrupt),
    };
    Some(Found { identity, reply })
}

fn now_ms() -> u64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(now.as_millis()).expect("the clock is not millions of years ahead")
}
