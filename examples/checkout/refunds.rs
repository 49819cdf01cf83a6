//! Requests a refund once for each refund number, and copies the provider's refunds into
//! the shop's books.
//!
//! Unlike a payment object, each refund request moves money. After a timeout, the key is
//! therefore blocked until the settling job has looked the refund up.

use std::time::Duration;

use idem::{Attempt, Engine, Fence, Identity, idempotent};
use serde::{Deserialize, Serialize};

use super::error::ShopError;
use super::payment::Refund;
use super::shop::Shop;

/// A refund that the provider has accepted. It can still fail, so its status is in the
/// books and not in this stored result.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Requested {
    pub(crate) refund: String,
    pub(crate) cents: i64,
}

impl From<Refund> for Requested {
    fn from(refund: Refund) -> Self {
        Self { refund: refund.id, cents: refund.cents }
    }
}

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
    pub(crate) async fn refund(
        &self,
        payment: &str,
        number: i32,
        cents: i64,
    ) -> Result<Requested, ShopError> {
        // This finds an earlier refund even if the store has lost its record.
        let earlier = self.find_refund(payment, number).await;
        let refund = match earlier.map_err(|_| ShopError::Unreachable)? {
            Some(refund) => refund,
            None => self.send_refund(payment, number, cents).await?,
        };
        self.db.record_refund(&refund).await?;
        Ok(refund.into())
    }

    /// Finds a refund in any status, because a pending one can still move the money.
    async fn find_refund(
        &self,
        payment: &str,
        number: i32,
    ) -> Result<Option<Refund>, ShopError> {
        let refunds = self.provider.refunds(payment).await?;
        Ok(refunds.into_iter().find(|refund| refund.number == Some(number)))
    }

    async fn send_refund(
        &self,
        payment: &str,
        number: i32,
        cents: i64,
    ) -> Result<Refund, ShopError> {
        let request = |key| self.provider.refund(key, payment, number, cents);
        // Only the provider's own refusal proves that a key has moved no money.
        let is_refused = |error: &ShopError| matches!(error, ShopError::Refused);
        let attempt = Attempt::current();
        attempt.with_provider_key("production/refund", request, is_refused).await
    }

    /// Brings the books up to date. Call this for every webhook about a refund.
    pub(crate) async fn sync_refunds(&self, payment: &str) -> Result<(), ShopError> {
        for refund in self.provider.refunds(payment).await? {
            self.db.record_refund(&refund).await?;
        }
        Ok(())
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
        if let Some(refund) = self.find_refund(payment, number).await? {
            self.db.record_refund(&refund).await?;
            engine.resolve(id, fence).completed(&Requested::from(refund)).await?;
        } else {
            engine.resolve(id, fence).rejected().await?;
            tracing::warn!("a refund was not made, and must be requested again");
        }
        Ok(())
    }
}
