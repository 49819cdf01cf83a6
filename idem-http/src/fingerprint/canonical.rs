//! The canonical form of a request: a sequence of atoms. Each has a tag and a length, so different sequences have
//! different bytes.

use std::ops::Range;

use crate::media::MediaType;

/// The longest content that an atom holds directly. Longer content is replaced by its hash, so that uploads are not
/// copied, and a nested object is not copied again in full each time an enclosing object is sorted.
const MAX_INLINE: u8 = 254;
/// The length byte of an atom that holds a hash instead of its content.
const HASHED: u8 = 255;
/// The number of fields from which reading each name only once is worth an allocation.
const MANY_FIELDS: usize = 32;

pub(super) struct Canonical(Vec<u8>);

impl Canonical {
    /// Reserves enough for a small request.
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(512))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    pub(super) fn digest(&self) -> blake3::Hash {
        blake3::hash(&self.0)
    }

    #[inline]
    pub(super) fn atom(&mut self, tag: u8, content: &[u8]) {
        if let Ok(length @ ..=MAX_INLINE) = u8::try_from(content.len()) {
            self.0.extend_from_slice(&[tag, length]);
            self.0.extend_from_slice(content);
        } else {
            self.hashed(tag, &blake3::hash(content));
        }
    }

    fn hashed(&mut self, tag: u8, hash: &blake3::Hash) {
        self.0.extend_from_slice(&[tag, HASHED]);
        self.0.extend_from_slice(hash.as_bytes());
    }

    /// Writes content that is compared byte for byte.
    pub(super) fn opaque(&mut self, content: &[u8]) {
        self.atom(b'#', content);
    }

    pub(super) fn media_type(&mut self, media_type: &MediaType, without: Option<&str>) {
        self.atom(b'T', media_type.essence.as_bytes());
        for (name, value) in media_type.parameters.iter().filter(|(name, _)| Some(name.as_str()) != without) {
            self.atom(b';', name.as_bytes());
            self.atom(b'=', value.as_bytes());
        }
    }

    /// Runs `write`, and discards its output if it fails. Returns whether it succeeded.
    pub(super) fn attempt(&mut self, write: impl FnOnce(&mut Self) -> Option<()>) -> bool {
        let start = self.len();
        let is_written = write(self).is_some();
        if !is_written {
            self.0.truncate(start);
        }
        is_written
    }

    /// Replaces `fields`, which were written last, with one atom. They are sorted by their first atom, the name. Fields
    /// with equal names keep their order.
    pub(super) fn sort(&mut self, fields: &mut [Range<usize>]) {
        let end = self.len();
        let start = fields.first().map_or(end, |field| field.start);
        // With this padding, the last field has 16 bytes too.
        self.0.extend_from_slice(&[0; 16]);
        let name = |field: &Range<usize>| (self.atom_at(field.start), field.start);
        let prefix = |field: &Range<usize>| self.prefix_at(field.start);
        if fields.len() < MANY_FIELDS {
            fields.sort_unstable_by(|a, b| prefix(a).cmp(&prefix(b)).then_with(|| name(a).cmp(&name(b))));
        } else {
            // Two halves take less memory than a `u128`, which is aligned to 16 bytes.
            #[expect(clippy::cast_possible_truncation, reason = "each half is used")]
            let halves = |prefix: u128| ((prefix >> 64) as u64, prefix as u64);
            fields.sort_by_cached_key(|field| halves(prefix(field)));
            for tied in fields.chunk_by_mut(|a, b| prefix(a) == prefix(b)) {
                tied.sort_unstable_by_key(name);
            }
        }

        // The sorted copy goes after the padding, which leaves room for the head of its atom.
        let sorted = self.len();
        for field in fields {
            self.0.extend_from_within(field.clone());
        }
        if let Ok(length @ ..=MAX_INLINE) = u8::try_from(end - start) {
            self.0[start..start + 2].copy_from_slice(&[b'{', length]);
            self.0.copy_within(sorted.., start + 2);
            self.0.truncate(end + 2);
        } else {
            let hash = blake3::hash(&self.0[sorted..]);
            self.0.truncate(start);
            self.hashed(b'{', &hash);
        }
    }

    /// Returns the first 16 bytes of an atom, padded with zeros. They are much faster to compare than a slice.
    #[inline]
    fn prefix_at(&self, start: usize) -> u128 {
        let bytes = self.0[start..].first_chunk().expect("the padding follows");
        let bits = 8 * (2 + u32::from(bytes[1]));
        u128::from_be_bytes(*bytes) & !u128::MAX.unbounded_shr(bits)
    }

    fn atom_at(&self, start: usize) -> &[u8] {
        let length = match self.0[start + 1] {
            HASHED => blake3::OUT_LEN,
            length => length.into(),
        };
        &self.0[start..start + 2 + length]
    }
}
