//! The job that finishes abandoned payments. It has no card, so it never begins a charge.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::db::Pending;
use super::service::{PayError, Payments};

impl Payments {
    /// Spawn this at startup, in any number of processes.
    pub(crate) async fn run_job(self) {
        loop {
            if let Err(error) = self.finish_pending().await {
                tracing::error!(?error, "cannot update the pending payments");
            }
            sleep(Duration::from_secs(60)).await;
        }
    }

    pub(crate) async fn finish_pending(&self) -> Result<(), PayError> {
        while let Some(row) = self.next_pending().await? {
            self.finish(&row).await?;
        }
        Ok(())
    }

    async fn finish(&self, row: &Pending) -> Result<(), PayError> {
        if row.days >= 29 {
            tracing::error!(row.order, "the payment needs an operator");
            return Ok(());
        }
        match timeout(Duration::from_secs(30), self.pay(&row.order, None)).await {
            Ok(Ok(_) | Err(PayError::NoCard | PayError::AlreadyPaid)) => {
                self.delete_pending(row.id).await?;
            }
            Ok(Err(error)) => tracing::warn!(row.order, ?error, "the payment failed"),
            Err(_) => tracing::warn!(row.order, "the payment timed out"),
        }
        Ok(())
    }
}
