//! The mix of occasional faults that runs unless `--healthy` or `--provoke` is given.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::cause::Cause;
use super::outage;
use super::service::quote;
use super::shop::Shop;
use crate::error::Error;

/// Injects each fault of the mix periodically, and resolves unknown outcomes as an operator would.
pub(super) fn start(shop: &Arc<Shop>) {
    for (cause, pause) in [
        (Cause::Retries, 500),
        (Cause::DeadLetters, 1_000),
        (Cause::Conflicts, 2_000),
        (Cause::Mismatches, 5_000),
        (Cause::UnknownOutcomes, 4_000),
        (Cause::Takeovers, 15_000),
        (Cause::LeasesLost, 20_000),
        (Cause::LostRecords, 20_000),
        (Cause::Unprotected, 30_000),
    ] {
        cause.start(shop, Duration::from_millis(pause));
    }
    let restarted = Arc::clone(shop);
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_secs(40)).await;
            let _ = outage::restart(&restarted).await;
        }
    });
    let batches = Arc::clone(shop);
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_secs(20)).await;
            // More than the engine sends at once, so that some wait for admission.
            for order in (0..100).map(|_| batches.order()) {
                tokio::spawn(async move { drop(quote(&order).await) });
            }
        }
    });
    let clerk = Arc::clone(shop);
    tokio::spawn(async move {
        loop {
            // If the store is briefly unavailable, the next iteration retries.
            let _ = settle(&clerk).await;
            sleep(Duration::from_secs(10)).await;
        }
    });
}

/// Resolves payouts with an unknown outcome as completed, as if the bank had confirmed that the money arrived.
async fn settle(shop: &Shop) -> Result<(), Error> {
    let old = Duration::from_secs(5);
    for (payout, known) in shop.engine.unresolved("payments.payout", old).await.map_err(Error::setup)? {
        shop.engine.resolve(&payout, known.fence).completed(&0_u64).await.map_err(Error::setup)?;
    }
    Ok(())
}
