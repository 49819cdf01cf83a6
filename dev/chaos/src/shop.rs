//! A worker's payments: the `charge` of `examples/payment` for a provider without a lookup, and the refund of
//! `examples/checkout`. Keep their options for crashes and errors as they are there. The charge has no enclosing `pay`
//! here, so it has that function's `detach`.

mod settling;

use std::sync::Arc;
use std::time::Duration;

use idem::{Attempt, ErrorKind, ProviderReply, idempotent};
use tokio::time::timeout;

use crate::error::PayError;
use crate::journal::{CallId, Reply, Step, Writer, now};
use crate::payment::{Operation, Scenario};
use crate::provider::{Client, Sender};

const CENTS: u64 = 4200;
/// How long a caller waits in [`Scenario::Disconnect`].
const PATIENCE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Shop {
    pub(crate) worker: usize,
    pub(crate) journal: Writer,
    pub(crate) provider: Client,
    pub(crate) without_at_most_once: bool,
}

impl Shop {
    pub(crate) async fn handle(self: Arc<Self>, call: CallId, scenario: Scenario) -> Reply {
        let sender = Sender { worker: self.worker, call, scenario, called: now() };
        let handler = Handler { shop: self, sender };
        if scenario == Scenario::Disconnect {
            return timeout(PATIENCE, handler.pay()).await.map_or(Reply::Disconnected, reply);
        }
        reply(handler.pay().await)
    }
}

/// One call. What the test needs to know about it is in `self`, which idem does not compare.
#[derive(Clone)]
struct Handler {
    shop: Arc<Shop>,
    sender: Sender,
}

impl Handler {
    async fn pay(&self) -> Result<CallId, PayError> {
        let CallId { key, number } = self.sender.call;
        if Operation::of(key) == Some(Operation::Refund) {
            return self.refund(key, 1, CENTS).await;
        }
        let card = format!("card-{number}");
        if self.shop.without_at_most_once {
            return self.charge_without_at_most_once(key, &card, CENTS).await;
        }
        self.charge(key, &card, CENTS).await
    }

    #[idempotent(
        name = "payments.charge",
        key = order,
        fingerprint = (cents,),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, PayError::Refused | PayError::Unreachable),
        detach,
    )]
    async fn charge(&self, order: u32, card: &str, cents: u64) -> Result<CallId, PayError> {
        self.log_start();
        self.shop.provider.charge(self.sender, card, cents).await
    }

    /// The mistake that the checker must find.
    #[idempotent(
        name = "payments.charge",
        key = order,
        fingerprint = (cents,),
        retention = "30d",
        reject = |error| matches!(error, PayError::Refused | PayError::Unreachable),
        detach,
    )]
    async fn charge_without_at_most_once(&self, order: u32, card: &str, cents: u64) -> Result<CallId, PayError> {
        self.log_start();
        self.shop.provider.charge(self.sender, card, cents).await
    }

    #[idempotent(
        name = "payments.refund",
        key = (payment, number),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, PayError::Refused | PayError::Unreachable),
        recover = self.recover_refund(payment, number),
        recover_after = "3s", // with any lease, this is at least `AGE`
        detach,
    )]
    async fn refund(&self, payment: u32, number: i32, cents: u64) -> Result<CallId, PayError> {
        self.find_or_send_refund(payment, number, cents).await
    }

    async fn recover_refund(&self, payment: u32, number: i32) -> Result<Option<CallId>, PayError> {
        let earlier = self.shop.provider.find_refund(payment, number).await;
        let refund = earlier.map_err(|_| PayError::Unreachable)?;
        let step = if refund.is_some() { Step::Recovered } else { Step::FoundNothing };
        self.shop.journal.log(self.sender.worker, self.sender.call, step);
        Ok(refund)
    }

    async fn find_or_send_refund(&self, payment: u32, number: i32, cents: u64) -> Result<CallId, PayError> {
        self.log_start();
        // This finds an earlier refund even if the store has lost its record.
        let earlier = self.shop.provider.find_refund(payment, number).await;
        match earlier.map_err(|_| PayError::Unreachable)? {
            Some(refund) => Ok(refund),
            None => self.send_refund(payment, number, cents).await,
        }
    }

    async fn send_refund(&self, payment: u32, number: i32, cents: u64) -> Result<CallId, PayError> {
        let request = |key| self.shop.provider.refund(self.sender, key, payment, number, cents);
        let attempt = Attempt::current();
        let classify = |error: &PayError| match error {
            PayError::Refused => ProviderReply::Declined,
            PayError::Failed => ProviderReply::Failed,
            _ => ProviderReply::Unknown,
        };
        attempt.with_stable_provider_key("production/refund", request, classify).await
    }

    fn log_start(&self) {
        let Sender { worker, call, scenario, .. } = self.sender;
        let attempt = Attempt::current();
        let identity = attempt.identity().text().to_owned();
        let step = Step::Started { fence: attempt.fence().get(), identity, scenario: format!("{scenario:?}") };
        self.shop.journal.log(worker, call, step);
    }
}

fn reply(result: Result<CallId, PayError>) -> Reply {
    match result {
        Ok(of) => Reply::Paid { of },
        Err(PayError::Refused) => Reply::Declined,
        Err(PayError::Idem(error)) if error.kind() == ErrorKind::UnknownOutcome => Reply::Blocked,
        Err(PayError::Idem(error)) => Reply::of_error(error.kind().as_str(), format!("{error:?}")),
        Err(error @ (PayError::Unreachable | PayError::Failed | PayError::Provider)) => {
            Reply::Failed(error.to_string())
        }
    }
}
