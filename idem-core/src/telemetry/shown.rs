//! How traces show a call's key: as a short digest, unless the application wants it readable.

use std::fmt;
use std::sync::LazyLock;

use crate::identity::Identity;

/// How keys are shown.
#[derive(Clone, Copy, Default)]
pub(crate) enum ShownKeys {
    /// As a digest under a secret that this process made up: nobody can try keys out against it.
    #[default]
    Digested,
    /// As a digest under the application's secret.
    Keyed([u8; 32]),
    /// As they are.
    Readable,
}

/// An identity as traces show it. The digest is made only if a subscriber writes it.
pub(crate) struct ShownKey<'a>(pub(crate) ShownKeys, pub(crate) &'a Identity);

impl fmt::Display for ShownKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        static SECRET: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
        let Self(how, identity) = self;
        let secret = match how {
            ShownKeys::Readable => return f.write_str(identity.text()),
            ShownKeys::Digested => &*SECRET,
            ShownKeys::Keyed(secret) => secret,
        };
        // Enough to tell a day's keys apart, and short enough for a line.
        f.write_str(&blake3::keyed_hash(secret, identity.text().as_bytes()).to_hex()[..16])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;

    #[test]
    fn a_digest_tells_keys_apart_and_nothing_else() {
        let shown =
            |how, key: &str| ShownKey(how, &Identity::new("payments.charge", None, &Key::of(key).unwrap())).to_string();
        let digest = |key| shown(ShownKeys::Digested, key);
        assert_eq!(digest("order-1"), digest("order-1"));
        assert_ne!(digest("order-1"), digest("order-2"));
        assert_ne!(shown(ShownKeys::Keyed([1; 32]), "order-1"), shown(ShownKeys::Keyed([2; 32]), "order-1"));
        assert_eq!(digest("order-1").len(), 16);
        assert_eq!(shown(ShownKeys::Readable, "order-1"), "payments.charge::order-1");
    }
}
