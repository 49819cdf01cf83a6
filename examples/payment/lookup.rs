//! Finds out whether an order has been charged.

use std::time::Duration;

use tokio::time::timeout;

use super::db::Order;
use super::service::{Charged, PayError, Payments};
use super::stubs::Status;

impl Payments {
    /// Returns the order's charge, or `None` if the provider lists none.
    pub(super) async fn find_charge(
        &self,
        order: &str,
        row: &Order,
    ) -> Result<Option<Charged>, PayError> {
        let found = |receipt: &str| {
            Ok(Some(Charged { receipt: receipt.to_owned(), cents: row.cents }))
        };
        if let Some(receipt) = &row.receipt {
            return found(receipt);
        }
        let reference = self.reference(order);
        let reply = timeout(Duration::from_secs(5), self.provider.charges(&reference));
        let Ok(Ok(mut charges)) = reply.await else {
            return Err(PayError::Unconfirmed("the lookup failed"));
        };
        charges.retain(|it| !matches!(it.status, Status::Failed | Status::Refunded));
        match &charges[..] {
            [] => Ok(None),
            [it] if it.cents != row.cents => Err(PayError::Unconfirmed("another amount")),
            [it] if it.status == Status::Succeeded => found(&it.receipt),
            [_] => Err(PayError::Unconfirmed("it is pending")),
            _ => Err(PayError::Unconfirmed("there are several")),
        }
    }
}
