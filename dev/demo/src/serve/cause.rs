//! The faults that trigger the alerts in `dashboards/prometheus/alerts.yml`. Each is named after its alert.

use std::future::pending;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use test_support::Out;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::charges::{declined_charge, quick_charge, slow_charge};
use super::service::{Bank, ServiceError, export, pay_out};
use super::shop::{RETENTION, Shop};
use super::{crash, outage, queue};
use crate::charge::Order;
use crate::error::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Cause {
    /// Clients generate a new key for each retry
    DuplicatesZero,
    /// Clients start to generate a new key for each retry, after the warm-up
    DuplicatesDropped,
    /// A backlog is redelivered near the end of the retention period
    DuplicateAge,
    /// Many charges fail at first
    Retries,
    /// Clients retry while the original call is in flight
    Conflicts,
    /// Keys are reused with different arguments
    Mismatches,
    /// A deploy changed the type of a result
    Undecodable,
    /// An invoice is too large to be stored
    ResultNotKept,
    /// A deploy sends orders without an id
    Refused,
    /// Workers are killed inside a charge
    Takeovers,
    /// Requests to the bank time out, and clients retry
    #[value(alias = "uncertain")]
    UnknownOutcomes,
    /// A transfer and a withdrawal time out. The transfer's lookups fail, and the withdrawal's hangs
    RecoveryStuck,
    /// A payout timed out ten minutes ago and was never retried
    #[value(alias = "unsettled")]
    Unresolved,
    /// A reminder was cancelled ten minutes ago and was never retried
    NotRetried,
    /// The sampler loses its permission to scan the store
    SamplerStale,
    /// A body never returns
    CallStuck,
    /// Exports exceed their maximum run time
    LeasesLost,
    /// The store becomes unavailable while bodies run
    Unrecorded,
    /// Refunds wait for a replica that does not exist
    NotDurable,
    /// The server loses records
    #[value(alias = "vanished")]
    LostRecords,
    /// The server is restarted
    #[value(alias = "store_epochs")]
    StoreIncidents,
    /// The store is intermittently unreachable
    StoreErrors,
    /// An operation runs unprotected during store outages
    Unprotected,
    /// Bodies block the only thread
    #[value(alias = "keeper_lag")]
    RenewerLag,
    /// Some queue messages are malformed
    DeadLetters,
    /// A consumer cannot parse any message
    QueuePaused,
    /// A queue handler never returns
    HandlerStuck,
    /// The broker rejects an outbox row (requires Postgres)
    OutboxStalled,
}

impl Cause {
    /// Spawns a task that injects this fault repeatedly. The task waits for `more` at the start, and for the fault's
    /// own pause plus `more` between repetitions.
    pub(super) fn start(self, shop: &Arc<Shop>, more: Duration) {
        let shop = Arc::clone(shop);
        tokio::spawn(async move {
            sleep(more).await;
            loop {
                if let Err(error) = self.happen(&shop).await {
                    Out::Stderr.line(format_args!("demo: {self:?}: {error}"));
                }
                sleep(self.pause() + more).await;
            }
        });
    }

    fn pause(self) -> Duration {
        Duration::from_millis(match self {
            Self::Retries | Self::Conflicts | Self::DuplicateAge | Self::DuplicatesZero => 100,
            // The next claim must exist before the renewer wakes up and finds nothing to renew.
            Self::RenewerLag => 1,
            _ => 500,
        })
    }

    async fn happen(self, shop: &Arc<Shop>) -> Result<(), Error> {
        let order = shop.order();
        match self {
            // The base load is what omits the duplicates. These calls only add enough traffic for the alert.
            Self::DuplicatesZero | Self::DuplicatesDropped => quick_charge(shop, &order).await,
            Self::DuplicateAge => {
                quick_charge(shop, &order).await;
                shop.backdate(CHARGE, &order, RETENTION / 10 * 9).await?;
                quick_charge(shop, &order).await;
            }
            Self::Retries => {
                declined_charge(shop, &order).await;
                quick_charge(shop, &order).await;
            }
            Self::Conflicts => {
                let call = || slow_charge(shop, &order, 100);
                tokio::join!(call(), call(), call(), call());
            }
            Self::Mismatches => {
                quick_charge(shop, &order).await;
                quick_charge(shop, &Order { amount_cents: order.amount_cents * 10, ..order }).await;
            }
            Self::Undecodable => {
                quick_charge(shop, &order).await;
                shop.spoil(CHARGE, &order).await?;
                quick_charge(shop, &order).await;
            }
            Self::ResultNotKept => render_invoice(shop, &order).await,
            Self::Refused => quick_charge(shop, &Order { id: String::new(), ..order }).await,
            Self::Takeovers => crash::kill_and_redeliver(shop, order).await?,
            Self::UnknownOutcomes => {
                let bank = Bank { answers: false, ..Bank::QUICK };
                // The retry fails with `UnknownOutcome`.
                let _ = (pay_out(bank, &order).await, pay_out(Bank::QUICK, &order).await);
            }
            Self::RecoveryStuck => {
                tokio::spawn(fail_to_recover(Arc::clone(shop), "payments.withdrawal", Duration::MAX));
                fail_to_recover(Arc::clone(shop), "payments.transfer", Duration::ZERO).await;
            }
            Self::Unresolved => {
                let bank = Bank { answers: false, ..Bank::QUICK };
                // On a busy machine the claim can fail, and the next round tries again.
                if let Err(ServiceError::Timeout) = pay_out(bank, &order).await {
                    shop.backdate("payments.payout", &order, Duration::from_mins(10)).await?;
                    // One record is enough, because it stays unresolved.
                    pending::<()>().await;
                }
            }
            Self::NotRetried => abandon_reminder(shop, &order).await?,
            Self::SamplerStale => shop.server.accepts(&["ACL", "SETUSER", "default", "-scan"])?,
            Self::CallStuck => {
                let archive = shop.engine.operation("reports.archive").key(order.id.as_str());
                archive.run(async |_| pending::<Result<(), idem::Error>>().await).await.map_err(Error::setup)?;
            }
            Self::LeasesLost => {
                let second = async {
                    sleep(Duration::from_millis(900)).await;
                    export(Duration::ZERO, &order).await
                };
                let _ = tokio::join!(export(Duration::from_millis(1500), &order), second);
            }
            Self::LostRecords => {
                let lost = async {
                    sleep(Duration::from_millis(200)).await;
                    shop.lose(CHARGE, &order).await
                };
                tokio::join!(slow_charge(shop, &order, 200), lost).1?;
            }
            Self::NotDurable => {
                let level = idem::Durability::Replicated { replicas: 1, timeout: Duration::from_millis(20) };
                let refund = shop.engine.operation("payments.refund").policy(shop.engine.policy().durability(level));
                let _ = refund.key(order.id.as_str()).run(async |_| Ok::<_, idem::Error>(())).await;
            }
            Self::StoreIncidents => outage::restart(shop).await?,
            Self::StoreErrors => outage::brief(shop).await,
            Self::Unprotected => outage::with_quotes(shop).await,
            Self::Unrecorded => outage::inside_a_charge(shop, &order).await,
            Self::RenewerLag => block(shop, &order).await?,
            Self::DeadLetters => Box::pin(queue::consume(shop, "orders", 10)).await?,
            Self::QueuePaused => Box::pin(queue::consume(shop, "imports", 1)).await?,
            Self::HandlerStuck => Box::pin(queue::hang(shop)).await?,
            Self::OutboxStalled => Box::pin(queue::stall_outbox(shop)).await?,
        }
        Ok(())
    }
}

const CHARGE: &str = "payments.charge";

/// Returns a result that exceeds its operation's `max_result`.
async fn render_invoice(shop: &Shop, order: &Order) {
    let render = shop.engine.operation("invoices.render").policy(shop.engine.policy().max_result(1024));
    let _ = render.key(order.id.as_str()).run(async |_| Ok::<_, idem::Error>(vec![255_u8; 4096])).await;
}

/// Cancels a call once its body has started, and makes its record look old.
async fn abandon_reminder(shop: &Shop, order: &Order) -> Result<(), Error> {
    const REMIND: &str = "invoices.remind";
    let started = Notify::new();
    let body = async |_| {
        started.notify_one();
        pending::<Result<(), idem::Error>>().await
    };
    tokio::select! {
        // On a busy machine the claim can fail, and the next round tries again.
        _ = shop.engine.operation(REMIND).key(order.id.as_str()).run(body) => return Ok(()),
        () = started.notified() => {}
    }
    shop.backdate(REMIND, order, Duration::from_mins(10)).await?;
    // One record is enough, because nothing retries it.
    pending().await
}

/// Retries one call of `operation`, whose wait is only its short lease. Its lookup fails after `lookup_time`.
async fn fail_to_recover(shop: Arc<Shop>, operation: &'static str, lookup_time: Duration) {
    let timeout = || Box::<dyn std::error::Error + Send + Sync>::from("the bank timed out");
    let policy = shop.engine.policy().lease(Duration::from_secs(1));
    let call = shop.engine.operation(operation).policy(policy).key("stuck").at_most_once();
    let look_up = async || {
        sleep(lookup_time).await;
        Err(timeout())
    };
    let call = call.recover(look_up).after(Duration::ZERO);
    let _ = call.run(async |_| Err::<(), _>(timeout())).await;
}

/// Runs a body that blocks instead of awaiting. Nothing else can run on the thread in the meantime, so the lease of a
/// concurrent call is not renewed.
async fn block(shop: &Shop, order: &Order) -> Result<(), Error> {
    let blocked = super::shop::LEASE + Duration::from_secs(3);
    let report = |name| shop.engine.operation(name).key(order.id.as_str());
    let waits = report("reports.print").run(async |_| -> Result<(), idem::Error> {
        sleep(blocked + Duration::from_secs(1)).await;
        Ok(())
    });
    let sums = report("reports.sum").run(async |_| -> Result<(), idem::Error> {
        thread::sleep(blocked);
        Ok(())
    });
    let (waited, summed) = tokio::join!(waits, sums);
    waited.and(summed).or_else(|error| if error.is_retryable() { Ok(()) } else { Err(Error::setup(error)) })
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::Cause::{self, LostRecords, RenewerLag, StoreIncidents, UnknownOutcomes, Unresolved};

    #[test]
    fn causes_keep_the_names_of_the_first_release() {
        let parsed = ["uncertain", "unsettled", "vanished", "store_epochs", "keeper_lag"]
            .map(|name| Cause::from_str(name, false));
        assert_eq!(parsed, [UnknownOutcomes, Unresolved, LostRecords, StoreIncidents, RenewerLag].map(Ok));
    }
}
