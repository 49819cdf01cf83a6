//! Refunds part of a payment, at most once for each refund number.
//!
//! Unlike a payment object, each refund request moves money. After a timeout, the key is
//! therefore blocked until the settling job has looked the refund up.

use std::time::Duration;

use idem::{Attempt, Engine, Fence, Identity, idempotent};

use super::error::ShopError;
use super::provider::Refund;
use super::shop::Shop;

impl Shop {
    #[idempotent(
        name = "payments.refund",
        key = (payment, number),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, ShopError::Refused | ShopError::Unreachable),
        detach,
    )]
    pub(crate) async fn refund(
        &self,
        payment: &str,
        number: u32,
        cents: u64,
    ) -> Result<Refund, ShopError> {
        // This finds an earlier refund even if the store has lost its record.
        let earlier = self.provider.find_refund(payment, number).await;
        let refund = match earlier.map_err(|_| ShopError::Unreachable)? {
            Some(refund) => refund,
            None => self.send_refund(payment, number, cents).await?,
        };
        self.db.record_refund(payment, number, refund.cents).await?;
        Ok(refund)
    }

    async fn send_refund(
        &self,
        payment: &str,
        number: u32,
        cents: u64,
    ) -> Result<Refund, ShopError> {
        let request = |key| self.provider.refund(key, payment, number, cents);
        // Only the provider's own refusal proves that a key has moved no money.
        let is_refused = |error: &ShopError| matches!(error, ShopError::Refused);
        let attempt = Attempt::current();
        attempt.with_provider_key("production/refund", request, is_refused).await
    }

    /// Resolves the refunds whose outcome is unknown and that are at least `age` old.
    pub(crate) async fn settle_refunds(&self, age: Duration) -> Result<(), ShopError> {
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
        if let Some(refund) = self.provider.find_refund(payment, number).await? {
            self.db.record_refund(payment, number, refund.cents).await?;
            engine.resolve(id, fence).completed(&refund).await?;
        } else {
            engine.resolve(id, fence).rejected().await?;
        }
        Ok(())
    }
}
