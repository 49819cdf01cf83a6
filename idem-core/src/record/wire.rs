//! The byte format of a record. `docs/decisions/record-layout.md` describes it, and the tests pin it.

use bytes::Bytes;

use super::digits;
use crate::codec::Codec;
use crate::fingerprint::{Fingerprint, SCHEME};

use super::{Corrupt, Fence, Kept, Origin, Owner, Record, State, Token, TraceContext, attempt_text};

/// The format version that this release writes, and the only one it reads.
const VERSION: u8 = b'1';

/// The byte range of a header field.
#[derive(Clone, Copy)]
pub(super) struct Field(usize, usize);

impl Field {
    pub(super) const fn width(self) -> usize {
        self.1 - self.0
    }

    fn get(self, record: &[u8]) -> &[u8] {
        &record[self.0..self.1]
    }

    fn set(self, header: &mut [u8; UNFINISHED], text: &[u8]) {
        header[self.0..self.1].copy_from_slice(text);
    }
}

pub(super) const FENCE: Field = Field(4, 15);
pub(super) const ATTEMPT: Field = Field(15, 18);
const FINGERPRINT: Field = Field(18, FINISHED);
/// The header length of a finished record.
const FINISHED: usize = 40;
pub(super) const TOKEN: Field = Field(FINISHED, 62);
const FLOOR: Field = Field(62, 75);
const ORIGIN: usize = 75;
const UNFINISHED: usize = 76;

const NO_CODEC: u8 = b'-';
/// Replaces the fingerprint scheme in a record whose key is not bound to any arguments.
const OPEN: u8 = b'-';

impl Record {
    /// Encodes the record for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let letter = match &self.state {
            State::InFlight(_) => b'I',
            State::Released(_) => b'R',
            State::Unknown(_) => b'U',
            State::Completed(_) => b'C',
            State::Failed(_) => b'F',
        };
        let kept = self.state.kept().map(|(_, kept)| kept);
        let payload = kept.map_or(&[][..], |kept| &kept.payload);
        let (scheme, fingerprint) = match self.fingerprint {
            Some(fingerprint) => (SCHEME, u128::from_be_bytes(*fingerprint.as_bytes())),
            None => (OPEN, 0),
        };
        let mut header = [0; UNFINISHED];
        header[..FENCE.0].copy_from_slice(&[VERSION, letter, kept.map_or(NO_CODEC, Kept::codec_letter), scheme]);
        FENCE.set(&mut header, &self.fence.to_text());
        ATTEMPT.set(&mut header, &attempt_text(self.attempt));
        FINGERPRINT.set(&mut header, &digits::write::<{ FINGERPRINT.width() }>(fingerprint));
        if let Some(owner) = self.state.owner() {
            TOKEN.set(&mut header, &owner.token.to_text());
            FLOOR.set(&mut header, &decimal(owner.floor));
            header[ORIGIN] = owner.origin.letter();
            return Bytes::copy_from_slice(&header);
        }
        let trace = kept.and_then(Kept::written_trace).map(TraceContext::to_text);
        // `concat` allocates the exact capacity, which saves `Bytes` a second allocation.
        [&header[..FINISHED], trace.as_ref().map_or(&[], |trace| &trace[..]), payload].concat().into()
    }

    /// Decodes a stored record without copying its payload.
    ///
    /// # Errors
    ///
    /// Returns [`Corrupt`] if this release cannot read the record.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, Corrupt> {
        let translated = translate_origin(bytes);
        let bytes = translated.as_ref().unwrap_or(bytes);
        let [version, letter, codec, scheme, ..] = bytes[..] else {
            return Err(Corrupt::Unreadable);
        };
        if version != VERSION {
            return Err(if version.is_ascii_digit() { Corrupt::UnknownVersion } else { Corrupt::Unreadable });
        }
        if bytes.len() < FINISHED {
            return Err(Corrupt::Unreadable);
        }
        let kept = || Kept::from_bytes(codec, bytes.slice(FINISHED..));
        let is_codec = codec == NO_CODEC || codec.is_ascii_lowercase();
        let state = match letter {
            b'I' if codec == NO_CODEC => State::InFlight(Owner::from_bytes(bytes)?),
            b'R' if codec == NO_CODEC => State::Released(Owner::from_bytes(bytes)?),
            b'U' if codec == NO_CODEC => State::Unknown(Owner::from_bytes(bytes)?),
            b'C' if is_codec => State::Completed(kept()),
            b'F' if is_codec => State::Failed(kept()),
            _ => return Err(Corrupt::Unreadable),
        };
        let number = |field: Field| digits::read(field.get(bytes)).ok_or(Corrupt::Unreadable);
        let fingerprint = match (scheme, &state) {
            (SCHEME, _) => Some(Fingerprint::from_bytes(number(FINGERPRINT)?.to_be_bytes())),
            // An unbound key is valid only after a rejection. If an attempt may have had a side effect, the key stays
            // bound.
            (OPEN, State::Released(owner))
                if owner.origin == Origin::AfterRejection
                    && FINGERPRINT.get(bytes).iter().all(|&digit| digit == OPEN) =>
            {
                None
            }
            _ => return Err(Corrupt::UnknownScheme),
        };
        Ok(Self {
            fingerprint,
            fence: Fence(u64::try_from(number(FENCE)?).map_err(|_| Corrupt::Unreadable)?),
            attempt: u32::try_from(number(ATTEMPT)?).map_err(|_| Corrupt::Unreadable)?,
            state,
        })
    }
}

/// Rewrites an unfinished record that has an origin letter of the first format. Mirrors `translate_origin` in
/// `record.lua`.
///
/// That format has `s` instead of `a` for `AfterTakeover`, and `d` instead of `r` for `Recovering`. Its `r` marks a
/// claim that followed a release. The current format has none of the combinations of state and origin below, so its
/// records are unchanged.
fn translate_origin(bytes: &[u8]) -> Option<Bytes> {
    /// The lowest floor (TTL minus lease) of a recovering claim, whose TTL is at least seven days and at least twice
    /// its lease. An in-flight record with the origin `r` and a lower floor must therefore be in the first format.
    const MIN_RECOVERING_FLOOR: &[u8] = b"0000302399998";

    let mut record: [u8; UNFINISHED] = bytes.try_into().ok()?;
    match (record[1], record[ORIGIN]) {
        (b'I' | b'R' | b'U', b's') => record[ORIGIN] = b'a',
        (b'I' | b'U', b'd') => record[ORIGIN] = b'r',
        (b'R', b'r') => record[ORIGIN] = if record[3] == OPEN { b'n' } else { b'f' },
        (b'I', b'r') if FLOOR.get(bytes) < MIN_RECOVERING_FLOOR => record[ORIGIN] = b'f',
        // A takeover that was released before its body started. The crash that it took over from is still unresolved,
        // so make the record in flight with the highest possible floor, which reads as an expired lease.
        (b'R', b't') if FLOOR.get(bytes).iter().all(u8::is_ascii_digit) => {
            record[1] = b'I';
            record[FLOOR.0..FLOOR.1].fill(b'9');
        }
        _ => return None,
    }
    Some(Bytes::copy_from_slice(&record))
}

/// Encodes `Owner::floor` as fixed-width decimal. The other numbers are in base 64, but the Lua scripts do arithmetic
/// with this one, so they must be able to parse it.
fn decimal(mut number: u64) -> [u8; FLOOR.width()] {
    let mut text = [b'0'; FLOOR.width()];
    for digit in text.iter_mut().rev() {
        *digit += u8::try_from(number % 10).unwrap_or_default();
        number /= 10;
    }
    text
}

impl Kept {
    /// Returns the trace context to store. A record marks the presence of a trace context with a different codec letter
    /// (see `traced_letter`), so a result without a codec cannot store one.
    fn written_trace(&self) -> Option<TraceContext> {
        self.trace.filter(|_| self.codec.is_some())
    }

    fn codec_letter(&self) -> u8 {
        match self.codec {
            Some(codec) if self.trace.is_some() => traced_letter(codec),
            Some(codec) => codec.letter(),
            None => NO_CODEC,
        }
    }

    fn from_bytes(letter: u8, payload: Bytes) -> Self {
        let traced = ALL_CODECS.iter().copied().find(|codec| traced_letter(*codec) == letter);
        match traced.filter(|_| payload.len() >= TraceContext::WIDTH) {
            Some(codec) => Self {
                codec: Some(codec),
                trace: TraceContext::from_text(&payload[..TraceContext::WIDTH]),
                payload: payload.slice(TraceContext::WIDTH..),
            },
            None => Self { codec: Codec::from_letter(letter), payload, trace: None },
        }
    }
}

/// Returns the codec letter that indicates a trace context before the payload.
const fn traced_letter(codec: Codec) -> u8 {
    match codec {
        Codec::Json => b'k',
        #[cfg(feature = "messagepack")]
        Codec::MessagePack => b'n',
        Codec::Bytes => b'c',
        #[cfg(feature = "compression")]
        Codec::Compressed => b'y',
    }
}

const ALL_CODECS: &[Codec] = &[
    Codec::Json,
    #[cfg(feature = "messagepack")]
    Codec::MessagePack,
    Codec::Bytes,
    #[cfg(feature = "compression")]
    Codec::Compressed,
];

impl Owner {
    fn from_bytes(bytes: &Bytes) -> Result<Self, Corrupt> {
        if bytes.len() != UNFINISHED {
            return Err(Corrupt::Unreadable);
        }
        let floor = FLOOR.get(bytes);
        let token = digits::read(TOKEN.get(bytes)).ok_or(Corrupt::Unreadable)?;
        let floor = std::str::from_utf8(floor)
            .ok()
            .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))
            .and_then(|text| text.parse().ok())
            .ok_or(Corrupt::Unreadable)?;
        let origin = Origin::from_letter(bytes[ORIGIN]).ok_or(Corrupt::Unreadable)?;
        Ok(Self { token: Token(token), floor, origin })
    }
}

impl Origin {
    const fn letter(self) -> u8 {
        match self {
            Self::Fresh => b'f',
            Self::AfterRejection => b'n',
            Self::Takeover => b't',
            Self::AfterTakeover => b'a',
            Self::Recovering => b'r',
        }
    }

    fn from_letter(letter: u8) -> Option<Self> {
        let all = [Self::Fresh, Self::AfterRejection, Self::Takeover, Self::AfterTakeover, Self::Recovering];
        all.into_iter().find(|origin| origin.letter() == letter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn record(state: State) -> Record {
        Record {
            fingerprint: Some(Fingerprint::from_bytes(*b"0123456789abcdef")),
            fence: Fence(1_764_505_936_123_456),
            attempt: 2,
            state,
        }
    }

    fn owner() -> Owner {
        Owner { token: Token(7), floor: 86_369_998, origin: Origin::Takeover }
    }

    #[test]
    fn golden_bytes() {
        let golden = |state, text: &str| {
            let record = record(state);
            assert_eq!(record.to_bytes(), text.as_bytes());
            assert_eq!(Record::from_bytes(&record.to_bytes()), Ok(record));
        };
        golden(
            State::InFlight(owner()),
            "1I-1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka---------------------60000086369998t",
        );
        golden(
            State::Released(Owner { origin: Origin::AfterTakeover, ..owner() }),
            "1R-1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka---------------------60000086369998a",
        );
        let kept = |payload: &'static [u8]| State::Completed(Kept::new(Codec::Json, payload));
        golden(kept(br#"{"id":1}"#), r#"1Cj1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka{"id":1}"#);
        golden(State::Completed(Kept::nothing()), "1C-1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka");
        golden(
            State::Unknown(Owner { origin: Origin::Recovering, ..owner() }),
            "1U-1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka---------------------60000086369998r",
        );
        let failed = Kept::new(Codec::Json, &br#""declined""#[..]);
        golden(State::Failed(failed.clone()), r#"1Fj1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka"declined""#);
        // W3C's own example: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01.
        let trace = TraceContext {
            trace_id: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736_u128.to_be_bytes(),
            span_id: 0x00f0_67aa_0ba9_02b7_u64.to_be_bytes(),
            flags: 1,
        };
        let response = Kept::new(Codec::Bytes, &b"201 2\n\nok"[..]);
        golden(State::Completed(response.clone()), "1Cb1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka201 2\n\nok");
        golden(
            State::Completed(Kept { trace: Some(trace), ..response }),
            "1Cc1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka0AyHwpSvCCdeEDZdoD2ZRq-2kOucAeF9r-0201 2\n\nok",
        );
        let traced = Kept { trace: Some(trace), ..failed };
        golden(
            State::Completed(traced),
            r#"1Ck1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka0AyHwpSvCCdeEDZdoD2ZRq-2kOucAeF9r-0"declined""#,
        );
    }

    #[test]
    fn only_a_record_released_by_a_rejection_may_lack_a_fingerprint() {
        let open = |state| Record { fingerprint: None, ..record(state) }.to_bytes();
        let rejected = || Owner { origin: Origin::AfterRejection, ..owner() };
        let released = open(State::Released(rejected()));
        let text = "1R----5GBwCWhO---1-------------------------------------------60000086369998n";
        assert_eq!(released, text.as_bytes());
        assert_eq!(Record::from_bytes(&released).map(|record| record.fingerprint), Ok(None));
        let after_takeover = Owner { origin: Origin::AfterTakeover, ..rejected() };
        for bound in [State::InFlight(rejected()), State::Unknown(rejected()), State::Released(after_takeover)] {
            assert_eq!(Record::from_bytes(&open(bound)), Err(Corrupt::UnknownScheme));
        }
        let mut half_open = released.to_vec();
        half_open[20] = b'1';
        assert_eq!(Record::from_bytes(&half_open.into()), Err(Corrupt::UnknownScheme));
    }

    #[test]
    fn damaged_headers_are_corrupt() {
        let bytes = record(State::InFlight(owner())).to_bytes();
        for index in 0..bytes.len() {
            let mut corrupt = bytes.to_vec();
            corrupt[index] = b'!';
            assert!(Record::from_bytes(&corrupt.into()).is_err(), "byte {index}");
            assert!(Record::from_bytes(&bytes.slice(..index)).is_err(), "cut at {index}");
        }
        let newer = Bytes::from([b"2", &bytes[1..]].concat());
        assert_eq!(Record::from_bytes(&newer), Err(Corrupt::UnknownVersion));
    }

    #[test]
    fn a_record_with_an_unknown_codec_letter_still_parses() {
        let read = |codec: u8| {
            let bytes = [b"1C", &[codec][..], b"1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka{}"].concat();
            Record::from_bytes(&bytes.into()).map(|record| record.state)
        };
        // `k`, `c` and `n` indicate a trace context, for which this payload is too short.
        for letter in b'a'..=b'z' {
            let codec = Codec::from_letter(letter);
            let kept = Kept { codec, payload: Bytes::from_static(b"{}"), trace: None };
            assert_eq!(read(letter), Ok(State::Completed(kept)));
        }
        for corrupt in [b'J', b'0', b'{', 0xe9] {
            assert_eq!(read(corrupt), Err(Corrupt::Unreadable));
        }
    }

    proptest! {
        #[test]
        fn parsing_random_bytes_never_panics(bytes: Vec<u8>) {
            let _ = Record::from_bytes(&bytes.into());
        }
    }
}
