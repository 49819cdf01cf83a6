//! The job that scans for refunds in doubt, as a service without `recover_after` has it. Every worker runs it, so its
//! runs race.

use std::sync::Arc;
use std::time::Duration;

use idem::{Engine, Fence, Identity};

use super::Shop;
use crate::error::PayError;
use crate::journal::{CallId, Step};
use crate::payment::{AGE, is_scanned};

const INTERVAL: Duration = Duration::from_secs(3);

impl Shop {
    /// Runs the job forever. It ignores errors, because a refund that it never settles fails the audit.
    pub(crate) async fn settle_refunds(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Ok(unresolved) = Engine::current().unresolved("payments.refund", AGE).await else { continue };
            for (identity, record) in unresolved {
                let _ = self.settle_refund(&identity, record.fence).await;
            }
        }
    }

    async fn settle_refund(&self, id: &Identity, fence: Fence) -> Result<(), PayError> {
        let (payment, number) = parse_key(id).expect("a refund's key is a payment and a number");
        if !is_scanned(payment) {
            return Ok(());
        }
        let job = CallId { key: payment, number: CallId::JOB };
        let engine = Engine::current();
        // Each decision is logged first, because its write can be applied even if it fails or the worker is killed.
        if let Some(refund) = self.provider.find_refund(payment, number).await? {
            self.journal.log(self.worker, job, Step::Recovered);
            engine.resolve(id, fence).completed(&refund).await?;
        } else {
            self.journal.log(self.worker, job, Step::Rejected { fence: fence.get() });
            engine.resolve(id, fence).rejected().await?;
        }
        Ok(())
    }
}

fn parse_key(id: &Identity) -> Option<(u32, i32)> {
    let key = id.key_parts()?;
    let [payment, number] = &key[..] else { return None };
    Some((payment.parse().ok()?, number.parse().ok()?))
}
