//! Formats a call's key for traces: as a short digest by default, or as plain text if the application opts in.

use std::fmt;
use std::sync::LazyLock;

use crate::identity::Identity;

/// How keys appear in traces.
#[derive(Clone, Copy, Default)]
pub(crate) enum ShownKeys {
    /// As a digest keyed with a random per-process secret, so that it cannot be used to test guessed keys.
    #[default]
    Digested,
    /// As a digest keyed with the application's secret.
    Keyed([u8; 32]),
    /// As plain text.
    Readable,
}

/// Displays an identity in traces. The digest is computed only if a subscriber formats it.
pub(crate) struct ShownKey<'a>(pub(crate) ShownKeys, pub(crate) &'a Identity);

impl fmt::Display for ShownKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        static SECRET: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
        let Self(mode, identity) = self;
        let secret = match mode {
            ShownKeys::Readable => return f.write_str(identity.text()),
            ShownKeys::Digested => &*SECRET,
            ShownKeys::Keyed(secret) => secret,
        };
        // 64 bits are enough to distinguish a day's keys, and short enough for a log line.
        f.write_str(&blake3::keyed_hash(secret, identity.text().as_bytes()).to_hex()[..16])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;

    #[test]
    fn a_key_digest_is_stable_and_differs_per_key_and_secret() {
        let shown = |mode, key: &str| {
            ShownKey(mode, &Identity::new("payments.charge", None, &Key::of(key).unwrap())).to_string()
        };
        let digest = |key| shown(ShownKeys::Digested, key);
        assert_eq!(digest("order-1"), digest("order-1"));
        assert_ne!(digest("order-1"), digest("order-2"));
        assert_ne!(shown(ShownKeys::Keyed([1; 32]), "order-1"), shown(ShownKeys::Keyed([2; 32]), "order-1"));
        assert_eq!(digest("order-1").len(), 16);
        assert_eq!(shown(ShownKeys::Readable, "order-1"), "payments.charge::order-1");
    }
}
