//! The example's refund, and its predecessor with `with_provider_key`, which users have copied.

use idem::idempotent;

use super::example::db::Return;
use super::example::error::ShopError;
use super::example::refunds::Requested;
use super::example::shop::Shop;

pub(super) trait Recipe {
    async fn refund_return(shop: &Shop, row: &Return) -> Result<Requested, ShopError>;

    async fn refund_open_returns(shop: &Shop) -> Result<(), ShopError>;
}

/// The example as it is.
pub(super) struct StableKey;

/// Every empty lookup changes the provider key.
pub(super) struct ChangingKey;

impl Recipe for StableKey {
    async fn refund_return(shop: &Shop, row: &Return) -> Result<Requested, ShopError> {
        shop.refund_return(row).await
    }

    async fn refund_open_returns(shop: &Shop) -> Result<(), ShopError> {
        shop.refund_open_returns().await
    }
}

impl Recipe for ChangingKey {
    async fn refund_return(shop: &Shop, row: &Return) -> Result<Requested, ShopError> {
        shop.db.insert_return(row).await?;
        let result = shop.refund_with_changing_key(&row.payment, row.number, row.cents).await;
        match &result {
            Ok(_) => shop.db.close_return(row).await?,
            Err(ShopError::Refused) => shop.db.flag_return(row).await?,
            Err(_) => {}
        }
        result
    }

    async fn refund_open_returns(shop: &Shop) -> Result<(), ShopError> {
        for row in shop.db.open_returns().await? {
            Self::refund_return(shop, &row).await.ok();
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
        let refund = self.send_request(payment, number, cents).await?;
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
