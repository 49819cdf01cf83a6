//! Parses `--durability`.

use std::num::NonZeroU8;
use std::time::Duration;

use idem::Durability;

/// Long enough for `appendfsync everysec`.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn parse(level: &str) -> Result<Durability, &'static str> {
    let replicas = level.strip_prefix("replicated:").and_then(|count| count.parse::<NonZeroU8>().ok());
    match (level, replicas) {
        ("acknowledged", _) => Ok(Durability::Acknowledged),
        ("fsynced", _) => Ok(Durability::Fsynced { timeout: TIMEOUT }),
        (_, Some(replicas)) => Ok(Durability::Replicated { replicas: replicas.get(), timeout: TIMEOUT }),
        _ => Err("expected acknowledged, fsynced, or replicated:N with N from 1 to 255"),
    }
}
