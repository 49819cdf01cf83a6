//! The kinds of request that admission control tells apart.

/// The order in which requests get slots. Renewals need none.
///
/// `Batch`, `Nested` and `New` take turns with each other, and differ only in what may refuse them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The call holds a claim.
    Owner,
    /// A large result. These get only part of the slots.
    Large,
    /// A write that follows a failure. These have their own slots.
    Retry,
    /// An enclosing call holds a claim, or the call's lookups were admitted.
    Begun,
    /// An enclosing call holds a claim, but has made so many nested calls or provider keys that they no longer go first.
    Batch,
    /// The enclosing calls hold no claim, so overload may refuse this one.
    Nested,
    /// A shutdown refuses this one too.
    New,
}

impl Priority {
    pub(super) const ALL: [Self; 7] =
        [Self::Owner, Self::Large, Self::Retry, Self::Begun, Self::Batch, Self::Nested, Self::New];
    pub(super) const COUNT: usize = Self::ALL.len();

    /// Returns whether the request's call has yet to get its claim.
    pub(super) fn precedes_claim(self) -> bool {
        self >= Self::Begun
    }

    /// Returns whether the request waits behind those that arrived before it.
    pub(super) fn waits_its_turn(self) -> bool {
        self >= Self::Batch
    }

    /// Returns whether overload may refuse the request, because that wastes no work.
    pub(super) fn is_refusable(self) -> bool {
        self >= Self::Nested
    }

    /// Returns the request's place in the order of service. Requests that wait their turn share the last place.
    pub(super) fn rank(self) -> Self {
        self.min(Self::Batch)
    }
}
