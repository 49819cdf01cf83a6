//! The example's charge, and the variant without a lookup that Payments describes.

/// The example's code, compiled again for the variant.
#[rustfmt::skip]
#[expect(clippy::duplicate_mod, reason = "it extends another type here")]
#[path = "../../../../examples/single_charge/settle.rs"]
mod settle;

use std::ops::Deref;

use idem::{Attempt, ProviderReply, idempotent};

use self::WithoutLookup as Payments;
use super::example::{self, Charged, ShopError, Try};

pub(crate) trait Recipe: Deref<Target = example::Payments> + From<example::Payments> {
    const HAS_LOOKUP: bool;

    async fn settle_try(&self, row: &Try) -> Result<(), ShopError> {
        let payments = self.deref().clone();
        if Self::HAS_LOOKUP { payments.settle_try(row).await } else { Variant::<false>(payments).settle_try(row).await }
    }

    async fn on_charge_ended(&self, row: &Try, id: &str, end: Charged) -> Result<(), ShopError> {
        let payments = self.deref().clone();
        if Self::HAS_LOOKUP {
            payments.on_charge_ended(row, id, end).await
        } else {
            Variant::<false>(payments).on_charge_ended(row, id, end).await
        }
    }
}

#[derive(Clone)]
pub(crate) struct Variant<const HAS_LOOKUP: bool>(example::Payments);

pub(crate) type WithLookup = Variant<true>;
pub(crate) type WithoutLookup = Variant<false>;

impl<const HAS_LOOKUP: bool> Recipe for Variant<HAS_LOOKUP> {
    const HAS_LOOKUP: bool = HAS_LOOKUP;
}

impl WithoutLookup {
    #[idempotent(
        name = "payments.charge",
        key = (order, number),
        retention = "30d",
        wait = "5s", // the webhook can arrive before the reply
        at_most_once,
        reject = |error| matches!(error, ShopError::Unreachable),
        detach,
    )]
    async fn charge(&self, order: u32, number: usize, card: &str, cents: i64) -> Result<Charged, ShopError> {
        let request = |key| self.provider.charge(key, order, number, card, cents);
        let classify = |error: &ShopError| match error {
            ShopError::Failed => ProviderReply::Failed,
            _ => ProviderReply::Unknown,
        };
        let attempt = Attempt::current();
        attempt.with_stable_provider_key("production/charge", request, classify).await
    }

    #[expect(clippy::unused_async, reason = "the example awaits its lookup")]
    async fn find_charge(&self, _: u32, _: usize) -> Result<Option<Charged>, ShopError> {
        Ok(None)
    }
}

impl<const HAS_LOOKUP: bool> From<example::Payments> for Variant<HAS_LOOKUP> {
    fn from(payments: example::Payments) -> Self {
        Self(payments)
    }
}

impl<const HAS_LOOKUP: bool> Deref for Variant<HAS_LOOKUP> {
    type Target = example::Payments;

    fn deref(&self) -> &example::Payments {
        &self.0
    }
}
