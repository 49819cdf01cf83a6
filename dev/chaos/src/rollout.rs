//! The phases of the `migration` setup, which renames both operations and moves them to another server.
//!
//! Workers roll forward and back at staggered times. Going more than one phase in either direction can require records
//! to expire first, which would hide lost results, so each key stays within one pair of adjacent phases.

use idem::{Engine, Fallback, RedisStore};

use super::journal::{SECOND, Time};
use super::options::Options;
use super::setup::Setup;

/// The old and new name of the HTTP operation.
pub(super) const HTTP_NAMES: [&str; 2] = ["chaos.http.charge", "chaos.http.pay"];

/// Builds the engine of each phase.
pub(super) fn engines(old: &str, new: &str, options: &Options) -> Result<Vec<Engine>, axum::BoxError> {
    let builder = |url| RedisStore::from_url(url).map(|store| options.engine(Setup::Migration, store));
    let fallback = || {
        let renamed = Fallback::new().renamed("chaos.charge", "chaos.pay").renamed(HTTP_NAMES[0], HTTP_NAMES[1]);
        RedisStore::from_url(old).map(|store| renamed.store(store))
    };
    Ok(vec![
        builder(old)?.build()?,
        builder(new)?.fallback(fallback()?.overlap()).build()?,
        builder(new)?.fallback(fallback()?).build()?,
        builder(new)?.build()?,
    ])
}

/// Returns the phase in which `worker` handles `key` at the time `at`.
pub(super) fn phase(worker: usize, key: u32, at: Time) -> usize {
    // Half of the keys are in the pair whose phases send new keys to different locations.
    let earlier = [0, 1, 1, 2][key as usize / 2 % 4];
    let is_ahead = ((at / SECOND).unsigned_abs() + worker as u64) % 4 < 2;
    earlier + usize::from(is_ahead)
}
