//! Stands in for a payment provider's client, with the rules that Stripe documents.
//!
//! - A payment succeeds at most once. Confirming it again replaces a pending challenge.
//! - An open payment can be cancelled, after which it cannot succeed.
//! - The first reply to an idempotency key is saved for 24 hours, even if it is an error.
//!   While its request is pending, the key is in use.
//! - A refund can fail after it was accepted, and even after it has succeeded.
//!
//! The card `declined` is declined, `challenge` needs approval, and `debit` stays
//! in processing until it is approved. Any other card pays.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::error::ShopError;
use super::payment::{Payment, Refund, RefundStatus, Status};

const LATENCY: Duration = Duration::from_millis(20);
pub(crate) const KEY_TTL: Duration = Duration::from_hours(24);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
pub(crate) enum Endpoint {
    Create,
    Read,
    Confirm,
    Cancel,
    Refund,
}

/// What goes wrong with one request. The `Late` faults happen after its effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) enum Fault {
    Unreachable,
    Timeout,
    LateTimeout,
    /// A timeout, after which the request stays pending and holds its idempotency key.
    Stall,
    /// A 500, which is saved under the request's idempotency key.
    ServerError,
    LateServerError,
    /// A panic, which idem treats like a crash of the process.
    Crash,
    LateCrash,
}

#[derive(Default)]
pub(crate) struct Provider(Mutex<Account>);

#[derive(Default)]
pub(crate) struct Account {
    pub(crate) payments: Vec<Payment>,
    pub(crate) refunds: Vec<Refund>,
    pub(crate) saved: BTreeMap<String, Saved>,
    /// The next request to each of these endpoints has a fault.
    pub(crate) faults: HashMap<Endpoint, Fault>,
    challenges: u32,
}

/// The first request with an idempotency key, and its reply.
#[derive(Debug, Clone)]
pub(crate) struct Saved {
    at: Instant,
    pub(crate) cents: i64,
    pub(crate) reply: Reply,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Reply {
    /// The refund's index in the account.
    Refunded(usize),
    Refused,
    ServerError,
    Pending,
}

impl Provider {
    /// Sends `order` as metadata, which the provider's webhooks include.
    pub(crate) async fn create_payment(
        &self,
        order: &str,
        cents: i64,
    ) -> Result<Payment, ShopError> {
        let create = |account: &mut Account| {
            let id = format!("pay_{order}_{}", account.payments.len());
            let payment = Payment { id, cents, status: Status::NeedsCard };
            account.payments.push(payment.clone());
            Ok(payment)
        };
        self.send(Endpoint::Create, None, create).await
    }

    /// Reads a payment by its ID. Unlike a search, this never lags behind a write.
    pub(crate) async fn payment(&self, id: &str) -> Result<Payment, ShopError> {
        self.send(Endpoint::Read, None, |account| account.payment(id).cloned()).await
    }

    /// Charges `card` if the payment is open, and returns the payment in any case.
    pub(crate) async fn confirm(
        &self,
        id: &str,
        card: &str,
    ) -> Result<Payment, ShopError> {
        self.send(Endpoint::Confirm, None, |account| account.confirm(id, card)).await
    }

    /// Cancels the payment if it is open, and returns it in any case.
    pub(crate) async fn cancel(&self, id: &str) -> Result<Payment, ShopError> {
        self.send(Endpoint::Cancel, None, |account| account.cancel(id)).await
    }

    /// Sends `key` as the `Idempotency-Key`, and `number` as metadata.
    pub(crate) async fn refund(
        &self,
        key: String,
        payment: &str,
        number: i32,
        cents: i64,
    ) -> Result<Refund, ShopError> {
        let saved = self.account().saved.get(&key).cloned();
        if let Some(saved) = saved.filter(|saved| saved.at.elapsed() < KEY_TTL) {
            return match saved.reply {
                Reply::Refunded(index) if saved.cents == cents => {
                    Ok(self.account().refunds[index].clone())
                }
                Reply::Refused if saved.cents == cents => Err(ShopError::Refused),
                // The key is in use.
                Reply::Pending => Err(ShopError::Provider),
                // A saved 500, or the complaint that the key had other parameters.
                _ => Err(ShopError::Failed),
            };
        }
        let keyed = Some((key, cents));
        let refund = |account: &mut Account| account.refund(payment, Some(number), cents);
        self.send(Endpoint::Refund, keyed, refund).await
    }

    /// Lists all refunds of a payment, which does not lag either. A real client must
    /// read every page.
    pub(crate) async fn refunds(&self, payment: &str) -> Result<Vec<Refund>, ShopError> {
        let list =
            |account: &mut Account| Ok(account.refunds_of(payment).cloned().collect());
        self.send(Endpoint::Read, None, list).await
    }

    /// Gives the provider's own side, which a real client does not have.
    pub(crate) fn account(&self) -> MutexGuard<'_, Account> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a request, with any fault. `keyed` has its idempotency key and amount.
    async fn send<T>(
        &self,
        endpoint: Endpoint,
        keyed: Option<(String, i64)>,
        apply: impl FnOnce(&mut Account) -> Result<T, ShopError>,
    ) -> Result<T, ShopError> {
        sleep(LATENCY).await;
        let mut account = self.account();
        let fault = account.faults.remove(&endpoint);
        let mut result = match fault {
            Some(Fault::Unreachable) => return Err(ShopError::Unreachable),
            Some(Fault::Timeout) => return Err(ShopError::Provider),
            Some(Fault::Crash) => crash(),
            Some(Fault::Stall) => Err(ShopError::Provider),
            Some(Fault::ServerError) => Err(ShopError::Failed),
            _ => apply(&mut account),
        };
        if fault == Some(Fault::LateServerError) {
            result = Err(ShopError::Failed);
        }
        if let Some((key, cents)) = keyed {
            let reply = match result {
                Ok(_) => Reply::Refunded(account.refunds.len() - 1),
                Err(ShopError::Refused) => Reply::Refused,
                Err(ShopError::Provider) => Reply::Pending,
                Err(_) => Reply::ServerError,
            };
            account.saved.insert(key, Saved { at: Instant::now(), cents, reply });
        }
        match fault {
            Some(Fault::LateTimeout) => Err(ShopError::Provider),
            Some(Fault::LateCrash) => crash(),
            _ => result,
        }
    }
}

fn crash() -> ! {
    std::panic::resume_unwind(Box::new("crashed"))
}

impl Account {
    /// Approves a pending challenge by its URL, or a processing payment by its ID.
    pub(crate) fn approve(&mut self, reference: &str) {
        for payment in &mut self.payments {
            let is_approved = match &payment.status {
                Status::NeedsApproval(url) => url == reference,
                Status::Processing => payment.id == reference,
                _ => false,
            };
            if is_approved {
                payment.status = Status::Succeeded;
            }
        }
    }

    pub(crate) fn confirm(&mut self, id: &str, card: &str) -> Result<Payment, ShopError> {
        self.challenges += 1;
        let url = format!("/mock/approve/{}", self.challenges);
        let payment = self.payment(id)?;
        if payment.is_open() {
            payment.status = match card {
                "declined" => Status::NeedsCard,
                "challenge" => Status::NeedsApproval(url),
                "debit" => Status::Processing,
                _ => Status::Succeeded,
            };
        }
        Ok(payment.clone())
    }

    pub(crate) fn charges(&self) -> impl Iterator<Item = &Payment> {
        self.payments.iter().filter(|payment| payment.status == Status::Succeeded)
    }

    fn cancel(&mut self, id: &str) -> Result<Payment, ShopError> {
        let payment = self.payment(id)?;
        if payment.is_open() {
            payment.status = Status::Cancelled;
        }
        Ok(payment.clone())
    }

    pub(crate) fn refund(
        &mut self,
        payment: &str,
        number: Option<i32>,
        cents: i64,
    ) -> Result<Refund, ShopError> {
        let charged = self.charges().find(|it| it.id == payment).map_or(0, |it| it.cents);
        let refunds =
            self.refunds_of(payment).filter(|it| it.status != RefundStatus::Failed);
        let refunded: i64 = refunds.map(|refund| refund.cents).sum();
        if cents > charged - refunded {
            return Err(ShopError::Refused);
        }
        let refund = Refund {
            id: format!("re_{payment}_{}", self.refunds.len()),
            payment: payment.to_owned(),
            number,
            cents,
            status: RefundStatus::Pending,
        };
        self.refunds.push(refund.clone());
        Ok(refund)
    }

    /// Moves the refund `id` on to `status`, unless it is already past it.
    pub(crate) fn advance_refund(&mut self, id: &str, status: RefundStatus) {
        if let Some(refund) = self.refunds.iter_mut().find(|refund| refund.id == id) {
            refund.status = refund.status.max(status);
        }
    }

    fn refunds_of(&self, payment: &str) -> impl Iterator<Item = &Refund> {
        self.refunds.iter().filter(move |refund| refund.payment == payment)
    }

    fn payment(&mut self, id: &str) -> Result<&mut Payment, ShopError> {
        self.payments.iter_mut().find(|it| it.id == id).ok_or(ShopError::NotFound)
    }
}
