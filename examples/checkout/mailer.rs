//! Stands in for a mail service that accepts idempotency keys.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Mutex;

use super::error::ShopError;

#[derive(Default)]
pub(crate) struct Mailer {
    /// The order of each mail, by its idempotency key.
    sent: Mutex<BTreeMap<String, String>>,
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
        self.sent.lock().await.insert(key, order.to_owned());
        Ok(())
    }

    pub(crate) async fn count(&self) -> usize {
        self.sent.lock().await.len()
    }
}
