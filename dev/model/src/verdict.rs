//! The result of checking an invariant.

pub(crate) type Verdict = Result<(), &'static str>;

pub(crate) fn need(holds: bool, otherwise: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise) }
}
