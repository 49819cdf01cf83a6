//! The clients of the mock, which replace the example's stubs.

use std::path::PathBuf;
use std::sync::Arc;

use crate::mock::receipt;
use crate::process::Breakpoint;
use crate::socket;

pub(crate) use self::Client as Mailer;
pub(crate) use self::Client as Provider;

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) socket: PathBuf,
    /// Tells the mock which process is calling.
    pub(crate) worker: usize,
    pub(crate) breakpoint: Option<Arc<Breakpoint>>,
}

/// An error of the provider, which each variant converts to its own `PayError`.
pub(crate) enum Failure {
    Declined,
    Unreachable,
    Other,
}

#[derive(Debug, Clone)]
pub(crate) struct Charge {
    pub(crate) receipt: String,
    pub(crate) cents: i64,
    pub(crate) status: Status,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Succeeded,
    Failed,
    Refunded,
    Pending,
}

pub(crate) enum MailError {
    InvalidAddress,
    Unavailable,
}

impl Client {
    pub(crate) async fn charge<E: From<Failure>>(&self, reference: &str, card: &str, cents: i64) -> Result<String, E> {
        if card == "offline" {
            return Err(Failure::Unreachable.into());
        }
        let reply = self.call(&format!("charge {reference} {card} {cents}")).await;
        match reply.as_str() {
            "declined" => Err(Failure::Declined.into()),
            "failed" => Err(Failure::Other.into()),
            _ => Ok(reply),
        }
    }

    pub(crate) async fn charges(&self, reference: &str) -> Result<Vec<Charge>, Failure> {
        let reply = self.call(&format!("list {reference}")).await;
        if reply == "failed" {
            return Err(Failure::Unreachable);
        }
        let parse = |charge: &str| {
            let (name, cents) = charge.split_once(':').unwrap();
            let mut statuses = [Status::Succeeded, Status::Failed, Status::Refunded, Status::Pending].into_iter();
            let status = statuses.find(|status| format!("{status:?}") == name).unwrap();
            let cents = cents.parse().unwrap();
            Charge { receipt: receipt(reference, cents), cents, status }
        };
        Ok(reply.split_whitespace().map(parse).collect())
    }

    pub(crate) async fn send(&self, address: &str, receipt: &str) -> Result<(), MailError> {
        match self.call(&format!("mail {address} {receipt}")).await.as_str() {
            "invalid" => Err(MailError::InvalidAddress),
            "failed" => Err(MailError::Unavailable),
            _ => Ok(()),
        }
    }

    async fn call(&self, request: &str) -> String {
        self.pass_breakpoint().await;
        let reply = socket::call(&self.socket, &format!("{} {request}", self.worker)).await;
        self.pass_breakpoint().await;
        reply.expect("the mock is listening").expect("the mock outlives its clients")
    }

    async fn pass_breakpoint(&self) {
        if let Some(breakpoint) = &self.breakpoint {
            breakpoint.pass().await;
        }
    }
}
