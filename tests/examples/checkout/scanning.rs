//! The refund without `recover_after`, and the job that scans the store for it.

use std::time::Duration;

use idem::{Attempt, Engine, Fence, Identity, ProviderReply, idempotent};

use super::example::error::ShopError;
use super::example::payment::Refund;
use super::example::refunds::Requested;
use super::example::shop::Shop;

impl Shop {
    /// `number` identifies the reason for the refund, such as a return, so that a retry
    /// has the same one.
    #[idempotent(
        name = "payments.refund",
        key = (payment, number),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, ShopError::Refused | ShopError::Unreachable),
        detach,
    )]
    pub(super) async fn refund_without_recover(
        &self,
        payment: &str,
        number: i32,
        cents: i64,
    ) -> Result<Requested, ShopError> {
        // This finds an earlier refund even if the store has lost its record.
        let earlier = self.find_earlier(payment, number).await;
        let refund = match earlier.map_err(|_| ShopError::Unreachable)? {
            Some(refund) => refund,
            None => self.send_request(payment, number, cents).await?,
        };
        self.db.record_refund(&refund).await?;
        Ok(refund.into())
    }

    /// Finds a refund in any status, because a pending one can still move the money.
    pub(super) async fn find_earlier(&self, payment: &str, number: i32) -> Result<Option<Refund>, ShopError> {
        let refunds = self.provider.refunds(payment).await?;
        Ok(refunds.into_iter().find(|refund| refund.number == Some(number)))
    }

    async fn send_request(&self, payment: &str, number: i32, cents: i64) -> Result<Refund, ShopError> {
        let request = |key| self.provider.refund(key, payment, number, cents);
        let classify = |error: &ShopError| match error {
            ShopError::Refused => ProviderReply::Declined,
            ShopError::Failed => ProviderReply::Failed,
            _ => ProviderReply::Unknown,
        };
        Attempt::current().with_stable_provider_key("production/refund", request, classify).await
    }

    /// Resolves the refunds whose outcome is unknown and that are at least `age` old.
    pub(super) async fn settle_refunds(&self, age: Duration) -> Result<(), ShopError> {
        let unresolved = Engine::current().unresolved("payments.refund", age).await?;
        for (identity, record) in unresolved {
            if let Err(error) = self.settle_refund(&identity, record.fence).await {
                tracing::warn!(%error, "a refund is left for the next run");
            }
        }
        Ok(())
    }

    async fn settle_refund(&self, id: &Identity, fence: Fence) -> Result<(), ShopError> {
        let key = id.key_parts().unwrap_or_default();
        let [payment, number] = &key[..] else { return Err(ShopError::NotFound) };
        let number = number.parse().map_err(|_| ShopError::NotFound)?;
        let engine = Engine::current();
        // If another instance resolves the record first, these write nothing.
        if let Some(refund) = self.find_earlier(payment, number).await? {
            self.db.record_refund(&refund).await?;
            engine.resolve(id, fence).completed(&Requested::from(refund)).await?;
        } else {
            engine.resolve(id, fence).rejected().await?;
            tracing::warn!("a refund was not made, and must be requested again");
        }
        Ok(())
    }
}
