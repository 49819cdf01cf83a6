//! The service, its errors and its mail.

use idem::admin::{Expected, InspectReply, Key, Status};
use idem::{Engine, ErrorKind, Identity};
use sqlx::PgPool;

use super::job::LATEST_CHARGE;
use super::stubs::{MailError, Mailer, Provider};

/// Clones share the pool and the clients.
#[derive(Clone)]
pub(crate) struct Payments {
    pub(crate) db: PgPool,
    pub(crate) provider: Provider,
    pub(crate) mailer: Mailer,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PayError {
    #[error("the card was declined")]
    Declined,
    #[error("could not connect to the provider")]
    Unreachable,
    #[error("the provider failed or timed out")]
    Provider,
    #[error("cannot confirm an earlier charge: {0}")]
    Unconfirmed(&'static str),
    #[error("the order is already paid")]
    AlreadyPaid,
    #[error("the order has no recorded charge")]
    NoCard,
    #[error("the total has changed since the charge")]
    TotalChanged,
    #[error("could not mail the receipt")]
    Mail,
    #[error(transparent)]
    Db(#[from] sqlx::Error),
    #[error(transparent)]
    Idem(#[from] idem::Error),
}

impl PayError {
    /// Returns what to tell the buyer. After most errors, the card may have been charged.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Self::Declined => "Your card was declined. Please use another one.",
            Self::Unreachable => "Your card was not charged. Please try again.",
            Self::AlreadyPaid => "This order is already paid.",
            _ => "We could not confirm your payment yet. Please don't order again.",
        }
    }
}

impl Payments {
    /// Returns the provider's name for an order. A charge and its lookup must agree on it.
    #[allow(clippy::unused_self, reason = "with tenants, the reference includes one")]
    pub(super) fn reference(&self, order: &str) -> String {
        order.to_owned()
    }

    /// Frees the key of `charge` if it has failed because an earlier try had another
    /// total, and that try can no longer charge. Returns whether to call it again.
    pub(super) async fn forget_former_total(
        &self,
        order: &str,
        charged: &Result<String, PayError>,
    ) -> Result<bool, PayError> {
        let Err(PayError::Idem(error)) = charged else { return Ok(false) };
        if error.kind() != ErrorKind::Mismatch {
            return Ok(false);
        }
        let key = Key::of(order).expect("`pay` has accepted this key");
        let identity = Identity::new("payments.charge", None, &key);
        let engine = Engine::current();
        let InspectReply::Known(known) = engine.inspect(&identity).await? else {
            return Ok(true);
        };
        let expected = match known.status {
            Status::Released => Expected::Released(known.fence),
            // If that try has charged, the lookup finds it by now.
            Status::Crashed | Status::Unknown if known.age() >= LATEST_CHARGE => {
                Expected::Unknown(known.fence)
            }
            _ => return Ok(false),
        };
        engine.amend(&identity, expected).forget().await?;
        Ok(true)
    }

    pub(super) async fn mail(
        &self,
        order: &str,
        address: &str,
        receipt: &str,
    ) -> Result<(), PayError> {
        match self.mailer.send(address, receipt).await {
            Ok(()) => Ok(()),
            // No retry can succeed, so an error would keep the order pending forever.
            Err(MailError::InvalidAddress) => {
                tracing::warn!(order, "the receipt's address is invalid");
                Ok(())
            }
            Err(MailError::Unavailable) => Err(PayError::Mail),
        }
    }
}
