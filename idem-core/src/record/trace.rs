//! The optional trace context that precedes a stored payload.

use super::digits;

/// The OpenTelemetry context of the call that produced a result, to which replays link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace ID.
    pub trace_id: [u8; 16],
    /// The span ID.
    pub span_id: [u8; 8],
    /// The trace flags, which include the sampling decision.
    pub flags: u8,
}

const TRACE_ID: usize = 22;
const SPAN_ID: usize = 11;
const FLAGS: usize = 2;

impl TraceContext {
    /// The length of the text form in bytes.
    pub(super) const WIDTH: usize = TRACE_ID + SPAN_ID + FLAGS;

    pub(super) fn to_text(self) -> [u8; Self::WIDTH] {
        let mut text = [0; Self::WIDTH];
        text[..TRACE_ID].copy_from_slice(&digits::write::<TRACE_ID>(u128::from_be_bytes(self.trace_id)));
        text[TRACE_ID..][..SPAN_ID].copy_from_slice(&digits::write::<SPAN_ID>(u64::from_be_bytes(self.span_id).into()));
        text[TRACE_ID + SPAN_ID..].copy_from_slice(&digits::write::<FLAGS>(self.flags.into()));
        text
    }

    /// Parses a trace context, or returns `None` if it is malformed.
    pub(super) fn from_text(text: &[u8]) -> Option<Self> {
        let (trace_id, rest) = text.split_at_checked(TRACE_ID)?;
        let (span_id, flags) = rest.split_at_checked(SPAN_ID)?;
        Some(Self {
            trace_id: digits::read(trace_id)?.to_be_bytes(),
            span_id: u64::try_from(digits::read(span_id)?).ok()?.to_be_bytes(),
            flags: digits::read(flags)?.try_into().ok()?,
        })
    }
}
