//! Stand-ins for the clients of your provider and your mail server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::service::PayError;

#[derive(Clone)]
pub(crate) struct Provider;

#[expect(clippy::unused_async, reason = "a real client sends a request")]
impl Provider {
    /// Sends one request, without retries or redirects, and returns the receipt.
    pub(crate) async fn charge(
        &self,
        reference: &str,
        card: &str,
        cents: i64,
    ) -> Result<String, PayError> {
        match card {
            "expired" => Err(PayError::Declined),
            "offline" => Err(PayError::Unreachable),
            _ => {
                println!("  the provider charges {cents} cents for {reference}");
                Ok(format!("receipt for {reference}"))
            }
        }
    }
}

pub(crate) enum MailError {
    InvalidAddress,
    Unavailable,
}

#[derive(Clone, Default)]
pub(crate) struct Mailer {
    pub(crate) is_down: Arc<AtomicBool>,
}

#[expect(clippy::unused_async, reason = "a real client sends a request")]
impl Mailer {
    pub(crate) async fn send(&self, address: &str, text: &str) -> Result<(), MailError> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err(MailError::Unavailable);
        }
        if !address.contains('@') {
            return Err(MailError::InvalidAddress);
        }
        println!("  {address} gets the {text}");
        Ok(())
    }
}
