//! Derived keys.

use ::idem::IdempotencyKey;
use ::serde::Serialize;

/// A newtype.
#[derive(Debug, Clone, Copy, IdempotencyKey)]
pub struct OrderId(u64);

impl OrderId {
    /// Creates an ID from an order number.
    #[must_use]
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// The number of this order.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// A message with every kind of field.
#[derive(Debug, IdempotencyKey)]
pub struct Message<'a, T, const N: usize>
where
    T: Copy,
{
    /// The key.
    #[idem(key)]
    pub order: OrderId,
    /// A borrowed field.
    #[idem(key)]
    pub tenant: &'a str,
    /// A generic field.
    pub lines: [T; N],
    /// A field whose name is a keyword.
    pub r#type: u8,
    /// A deprecated field.
    #[deprecated = "use `lines`"]
    pub line: T,
    /// A skipped field.
    #[idem(skip)]
    pub trace: ::std::time::Instant,
}

/// An enum with every kind of variant.
#[derive(Debug, IdempotencyKey)]
pub enum Event<T> {
    /// A unit.
    Opened,
    /// A newtype.
    #[idem(rename = "closed")]
    Closed(OrderId),
    /// A tuple.
    Paid(#[idem(key)] OrderId, u64, #[idem(skip)] T),
    /// A struct.
    Refunded {
        /// The key.
        #[idem(key)]
        order: OrderId,
        /// The amount.
        cents: u64,
    },
    /// A deprecated variant.
    #[deprecated = "use `Opened`"]
    Reopened,
}

/// An enum whose entire value is the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, IdempotencyKey)]
pub enum Target {
    /// A single user.
    User(u64),
    /// A group of users.
    Group {
        /// The organization that owns the group.
        org: u64,
        /// The group's ID.
        id: u64,
    },
    /// All users.
    All,
}

/// A field whose type triggers a lint. The `allow` does not reach the expansion, which must not repeat the type.
#[derive(Debug, IdempotencyKey)]
#[allow(unused_parens)]
#[rustfmt::skip]
pub struct Parenthesized {
    /// The key.
    #[idem(key)]
    pub order: OrderId,
    /// The amount.
    pub cents: (u64),
}
