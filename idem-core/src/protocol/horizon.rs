//! How a record that blocks its key outlasts every retention, although it has a TTL like any other.

use super::LONGEST_TTL;

/// Fifty years in milliseconds. The engine adds this to the TTL of a record that blocks its key until it is resolved,
/// and the write that resolves the record subtracts it again.
pub const HORIZON: u64 = 5 * LONGEST_TTL;

/// Returns whether a TTL includes the [`HORIZON`]. No other TTL exceeds twice the longest lease.
#[must_use]
pub const fn has_horizon(ttl: u64) -> bool {
    ttl > HORIZON / 2
}

/// Returns what remains of a TTL without its [`HORIZON`], which is at least 1 ms. Any other TTL is returned unchanged.
#[must_use]
pub const fn without_horizon(ttl: u64) -> u64 {
    match ttl {
        _ if !has_horizon(ttl) => ttl,
        ..=HORIZON => 1,
        _ => ttl - HORIZON,
    }
}
