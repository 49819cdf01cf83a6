//! Asks the provider whether an order has been charged.

use std::time::Duration;

use tokio::time::timeout;

use super::service::{PayError, Payments};
use super::stubs::Status;

impl Payments {
    /// Returns the receipt of the order's charge, or `None` if it is safe to charge.
    pub(crate) async fn find_charge(
        &self,
        order: &str,
        cents: i64,
    ) -> Result<Option<String>, PayError> {
        let reference = self.reference(order);
        let reply = timeout(Duration::from_secs(5), self.provider.charges(&reference));
        let Ok(Ok(mut charges)) = reply.await else {
            return Err(PayError::Unconfirmed("the lookup failed"));
        };
        charges.retain(|it| !matches!(it.status, Status::Failed | Status::Refunded));
        match &charges[..] {
            [] => Ok(None),
            [it] if it.cents != cents => Err(PayError::Unconfirmed("another amount")),
            [it] if it.status == Status::Succeeded => Ok(Some(it.receipt.clone())),
            [_] => Err(PayError::Unconfirmed("it is pending")),
            _ => Err(PayError::Unconfirmed("there are several")),
        }
    }
}
