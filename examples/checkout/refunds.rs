//! Requests a refund once for each refund number, and copies the provider's refunds into
//! the shop's books.
//!
//! Unlike a payment object, each refund request moves money. After a timeout, a retry
//! therefore waits, and looks the request up. If it finds nothing, it sends the request
//! again under the same provider key, in case the first one is still pending.

use std::time::{SystemTime, UNIX_EPOCH};

use idem::{Attempt, ProviderReply, idempotent};
use serde::{Deserialize, Serialize};

use super::db::Return;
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
        recover = self.recover_refund(payment, number),
        recover_after = "5m",
        detach,
    )]
    async fn refund(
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

    async fn recover_refund(
        &self,
        payment: &str,
        number: i32,
    ) -> Result<Option<Requested>, ShopError> {
        let earlier = self.find_refund(payment, number).await;
        let Some(refund) = earlier.map_err(|_| ShopError::Unreachable)? else {
            return Ok(None);
        };
        self.db.record_refund(&refund).await?;
        Ok(Some(refund.into()))
    }

    /// Finds a refund in any status, because a pending one can still move the money.
    async fn find_refund(
        &self,
        payment: &str,
        number: i32,
    ) -> Result<Option<Refund>, ShopError> {
        let warn = |error: &ShopError| tracing::warn!(%error, "the lookup failed");
        let refunds = self.provider.refunds(payment).await.inspect_err(warn)?;
        Ok(refunds.into_iter().find(|refund| refund.number == Some(number)))
    }

    async fn send_refund(
        &self,
        payment: &str,
        number: i32,
        cents: i64,
    ) -> Result<Refund, ShopError> {
        let request = |key| self.provider.refund(key, payment, number, cents);
        let classify = |error: &ShopError| match error {
            ShopError::Refused => ProviderReply::Declined, // a new key at once
            ShopError::Failed => ProviderReply::Failed, // a new key after an empty lookup
            _ => ProviderReply::Unknown,                // the same key
        };
        let attempt = Attempt::current();
        attempt.with_stable_provider_key("production/refund", request, classify).await
    }

    /// Brings the books up to date. Call this for every webhook about a refund.
    pub(crate) async fn sync_refunds(&self, payment: &str) -> Result<(), ShopError> {
        for refund in self.provider.refunds(payment).await? {
            self.db.record_refund(&refund).await?;
        }
        Ok(())
    }

    /// The job for refunds, which is safe to run in every instance.
    pub(crate) async fn refund_open_returns(&self) -> Result<(), ShopError> {
        for row in self.db.open_returns().await? {
            if let Err(error) = self.refund_return(&row).await {
                tracing::warn!(%error, "a return is not refunded yet");
            }
        }
        Ok(())
    }

    /// Stores the return first, so that the job finishes its refund after any failure.
    pub(crate) async fn refund_return(
        &self,
        row: &Return,
    ) -> Result<Requested, ShopError> {
        // This fails if the stored return has another amount, or is flagged.
        self.db.insert_return(row).await?;
        let result = self.refund(&row.payment, row.number, row.cents).await;
        match &result {
            Ok(_) => self.db.close_return(row).await?,
            Err(ShopError::Refused) => self.db.flag_return(row).await?,
            Err(_) => {}
        }
        result
    }

    /// Reports the time before which no return is open. It stops advancing if a refund
    /// stays in doubt, and also if the job is stuck.
    pub(crate) async fn report_open_returns(&self) -> Result<(), ShopError> {
        let age = self.db.age_of_oldest_open_return().await?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let settled = now.saturating_sub(age).as_secs_f64();
        metrics::gauge!("checkout_returns_settled_timestamp_seconds").set(settled);
        Ok(())
    }
}
