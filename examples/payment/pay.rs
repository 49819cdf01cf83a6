//! The payment and its two steps.

use std::time::Duration;

use idem::idempotent;
use tokio::time::timeout;

use super::db::Order;
use super::service::{PayError, Payments};

impl Payments {
    #[idempotent(
        name = "payments.pay",
        key = order,
        skip(card),
        retention = "30d",
        wait = "15s",
        detach,
    )]
    pub(crate) async fn pay(
        &self,
        order: &str,
        card: Option<&str>,
    ) -> Result<String, PayError> {
        let row = self.load(order).await?; // an error here blocks nothing
        if card.is_some() {
            self.add_pending(order, row.cents).await?; // a new row for each try
        }
        let mut charged = self.charge(order, &row, card).await;
        if self.forget_former_total(order, &charged).await? {
            charged = self.charge(order, &row, card).await;
        }
        let receipt = charged?;
        self.credit(order, row.cents).await?;
        self.mail(order, &row.email, &receipt).await?; // can repeat
        Ok(receipt)
    }

    #[idempotent(
        name = "payments.charge",
        key = order,
        fingerprint = (row.cents,),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(
            error,
            PayError::Declined | PayError::Unreachable
                | PayError::AlreadyPaid | PayError::NoCard
                | PayError::Unconfirmed(_)
        ),
        recover = self.find_charge(order, row.cents),
        recover_after = "5m",
    )]
    async fn charge(
        &self,
        order: &str,
        row: &Order,
        card: Option<&str>,
    ) -> Result<String, PayError> {
        if row.paid {
            return Err(PayError::AlreadyPaid);
        }
        // This finds an earlier charge even if the store has lost its record.
        if let Some(receipt) = self.find_charge(order, row.cents).await? {
            return Ok(receipt);
        }
        let card = card.ok_or(PayError::NoCard)?;
        let reference = self.reference(order);
        let request = self.provider.charge(&reference, card, row.cents);
        timeout(Duration::from_secs(10), request).await.map_err(|_| PayError::Provider)?
    }

    #[idempotent(name = "payments.credit", key = order, retention = "30d", tx = self.db)]
    async fn credit(&self, order: &str, cents: i64) -> Result<(), PayError> {
        let row = self.load_for_update(db, order).await?;
        if row.paid {
            return Ok(());
        }
        if row.cents != cents {
            return Err(PayError::TotalChanged);
        }
        self.mark_paid_and_credit(db, order, cents).await
    }
}
