//! The example's refund, and a mistake that the checks must find.

use idem::{Attempt, ProviderReply, idempotent};

use super::example::error::ShopError;
use super::example::refunds::Requested;
use super::example::shop::Shop;

pub(super) trait Recipe {
    async fn refund_open_returns(shop: &Shop) -> Result<(), ShopError>;
}

/// The example as it is.
pub(super) struct StableKey;

/// It reports a timeout as a saved failure, so every empty lookup changes the provider key.
pub(super) struct ChangingKey;

impl Recipe for StableKey {
    async fn refund_open_returns(shop: &Shop) -> Result<(), ShopError> {
        shop.refund_open_returns().await
    }
}

impl Recipe for ChangingKey {
    async fn refund_open_returns(shop: &Shop) -> Result<(), ShopError> {
        for row in shop.db.open_returns().await? {
            if shop.refund_with_changing_key(&row.payment, row.number, row.cents).await.is_ok() {
                shop.db.close_return(&row).await?;
            }
        }
        Ok(())
    }
}

impl Shop {
    #[idempotent(
        name = "payments.refund",
        key = (payment, number),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, ShopError::Refused | ShopError::Unreachable),
        recover = self.book_earlier(payment, number),
        recover_after = "5m",
        detach,
    )]
    async fn refund_with_changing_key(&self, payment: &str, number: i32, cents: i64) -> Result<Requested, ShopError> {
        if let Some(earlier) = self.book_earlier(payment, number).await? {
            return Ok(earlier);
        }
        let request = |key| self.provider.refund(key, payment, number, cents);
        let attempt = Attempt::current();
        let refund = attempt.with_stable_provider_key("production/refund", request, |_| ProviderReply::Failed).await?;
        self.db.record_refund(&refund).await?;
        Ok(refund.into())
    }

    async fn book_earlier(&self, payment: &str, number: i32) -> Result<Option<Requested>, ShopError> {
        let earlier = self.find_earlier(payment, number).await;
        let Some(refund) = earlier.map_err(|_| ShopError::Unreachable)? else { return Ok(None) };
        self.db.record_refund(&refund).await?;
        Ok(Some(refund.into()))
    }
}
