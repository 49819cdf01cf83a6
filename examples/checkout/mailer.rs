//! Stands in for a mail service that accepts idempotency keys.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use super::error::ShopError;

const LATENCY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct Mailer {
    /// The idempotency key and the order of each request.
    pub(crate) requests: Mutex<Vec<(String, String)>>,
    pub(crate) is_down: AtomicBool,
}

impl Mailer {
    pub(crate) async fn send_receipt(
        &self,
        key: String,
        order: &str,
    ) -> Result<(), ShopError> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(ShopError::Mail);
        }
        self.requests.lock().await.push((key, order.to_owned()));
        tokio::time::sleep(LATENCY).await;
        Ok(())
    }

    /// Returns the number of mails, which is one for each key.
    pub(crate) async fn count(&self) -> usize {
        let requests = self.requests.lock().await;
        requests.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len()
    }
}
