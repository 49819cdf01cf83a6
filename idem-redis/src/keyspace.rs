//! Builds and parses the Redis keys of records. No other module knows their format.

use idem_core::Identity;

use crate::error::BuildError;
use crate::url::QUOTES;

/// The reply of `PTTL` for a key that does not exist.
pub(crate) const NO_KEY: i64 = -2;

/// All keys of one store.
#[derive(Debug, Clone)]
pub(crate) struct Keyspace {
    prefix: String,
}

const TAG_START: &str = ":{";
const TAG_END: &str = "}";

/// A byte order mark and a zero-width space.
const INVISIBLE: [char; 2] = ['\u{feff}', '\u{200b}'];

impl Default for Keyspace {
    fn default() -> Self {
        Self { prefix: "idem".to_owned() }
    }
}

impl Keyspace {
    /// Creates the keyspace under `prefix`.
    ///
    /// The prefix must not contain a brace, which would start the cluster hash tag too early and put all keys in one
    /// slot.
    pub(crate) fn new(prefix: impl Into<String>) -> Result<Self, BuildError> {
        let prefix = prefix.into();
        if prefix.is_empty() || prefix.contains(|c: char| "{}".contains(c) || c.is_whitespace() || c.is_control()) {
            return Err(BuildError::Prefix);
        }
        Ok(Self { prefix })
    }

    /// Returns a warning if the prefix has characters that were probably copied by accident.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        let prefix = &self.prefix;
        let is_suspect = prefix.starts_with(QUOTES) || prefix.ends_with(QUOTES) || prefix.contains(INVISIBLE);
        is_suspect.then_some(
            "the Redis prefix includes quotes or an invisible character, so a process without them uses other \
             records and can run a call again; if this prefix is already deployed, correct it in the three steps of a \
             migration, starting with `Fallback::overlap`",
        )
    }

    /// Returns the key of an identity's record. The identity's text, which never contains a brace, is the hash tag.
    pub(crate) fn key(&self, identity: &Identity) -> String {
        self.key_with_tag(identity.text())
    }

    /// Returns the key whose hash tag is `text`.
    pub(crate) fn key_with_tag(&self, text: &str) -> String {
        let mut key = String::with_capacity(self.prefix.len() + text.len() + 3);
        key.push_str(&self.prefix);
        key.push_str(TAG_START);
        key.push_str(text);
        key.push_str(TAG_END);
        key
    }

    /// Returns a `SCAN` pattern that matches the keys of the operation `name`, or of all operations.
    pub(crate) fn pattern(&self, name: Option<&str>) -> String {
        let key_prefix = [&self.prefix[..], TAG_START, &name.map_or_default(Identity::prefix_of)].concat();
        let mut pattern = String::with_capacity(key_prefix.len() + 1);
        for c in key_prefix.chars() {
            if "*?[]\\".contains(c) {
                pattern.push('\\');
            }
            pattern.push(c);
        }
        pattern.push('*');
        pattern
    }

    /// Returns the identity whose record is stored at `key`, or `None` if the key does not belong to this store.
    pub(crate) fn identity(&self, key: &[u8]) -> Option<Identity> {
        let key = std::str::from_utf8(key).ok()?;
        let text = key.strip_prefix(&self.prefix[..])?.strip_prefix(TAG_START)?.strip_suffix(TAG_END)?;
        Identity::from_text(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use idem_core::Key;

    #[test]
    fn the_identity_is_the_hash_tag() {
        let identity = Identity::new("orders.ship", Some(&Key::of("eu").unwrap()), &Key::of("a{b}c").unwrap());
        assert_eq!(Keyspace::new("idem").unwrap().key(&identity), "idem:{orders.ship:eu:a%7Bb%7Dc}");
    }

    #[test]
    fn a_scan_pattern_escapes_wildcards_in_the_prefix_and_the_name() {
        let pattern = |prefix, name| Keyspace::new(prefix).unwrap().pattern(name);
        assert_eq!(pattern("idem", None), "idem:{*");
        assert_eq!(pattern("idem", Some("orders.ship")), "idem:{orders.ship:*");
        assert_eq!(pattern("a*b", Some("what?[x]\\")), "a\\*b:{what\\?\\[x\\]\\\\:*");
    }

    #[test]
    fn an_identity_is_parsed_from_its_redis_key_and_foreign_keys_are_ignored() {
        let keyspace = Keyspace::new("idem").unwrap();
        for key in ["42", &"x".repeat(300)] {
            let identity = Identity::new("orders.ship", None, &Key::of(key).unwrap());
            assert_eq!(keyspace.identity(keyspace.key(&identity).as_bytes()), Some(identity));
        }
        for foreign in ["idem:{}", "idem:{a::b}c", "idem:{a::b", "idem2:{a::b}", "idem:{a}", "idem:{a::b c}"] {
            assert_eq!(keyspace.identity(foreign.as_bytes()), None, "{foreign}");
        }
        assert_eq!(keyspace.identity(b"idem:{a::\xff}"), None);
    }

    #[test]
    fn an_empty_prefix_or_one_with_braces_or_spaces_is_invalid() {
        for prefix in ["{app}", "a{", "}", "", "a b"] {
            assert!(matches!(Keyspace::new(prefix), Err(BuildError::Prefix)), "{prefix:?}");
        }
    }
}
