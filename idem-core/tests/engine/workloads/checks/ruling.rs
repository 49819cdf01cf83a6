//! What a check says about one call, granted claim or process.

/// The variants are ordered from the least to the most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ruling {
    /// The statement says nothing about this case.
    NotApplicable,
    Held,
    /// The statement did not hold, for a named cause that has reached this call or its key.
    Excused(&'static str),
    Broken,
}

impl Ruling {
    pub(super) fn of(holds: bool) -> Self {
        if holds { Self::Held } else { Self::Broken }
    }

    /// Returns the most serious of `rulings`.
    pub(super) fn worst(rulings: impl IntoIterator<Item = Self>) -> Self {
        rulings.into_iter().max().unwrap_or(Self::NotApplicable)
    }

    /// Excuses a violation if its cause `applies`.
    pub(super) fn excuse(self, cause: &'static str, applies: impl FnOnce() -> bool) -> Self {
        if self == Self::Broken && applies() { Self::Excused(cause) } else { self }
    }
}

#[test]
fn only_a_violation_is_excused_and_by_the_first_cause_that_applies() {
    let excuse = |ruling: Ruling| ruling.excuse("no", || false).excuse("yes", || true).excuse("also", || true);
    assert_eq!(excuse(Ruling::Broken), Ruling::Excused("yes"));
    assert_eq!(excuse(Ruling::Held), Ruling::Held);
    assert_eq!(Ruling::worst([Ruling::Excused("yes"), Ruling::Broken, Ruling::Held]), Ruling::Broken);
}
