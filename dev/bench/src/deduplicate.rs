//! The common interface of the contenders in the SQL sections.

use crate::effect;
use crate::failure::Failure;
use crate::load::{Round, Stop, drive};

/// An implementation of deduplication around [`effect`](effect::effect).
pub(crate) trait Deduplicate: Clone + Send + Sync + 'static {
    /// Returns the receipt for `order`.
    fn call(&self, order: &str) -> impl Future<Output = Result<String, Failure>> + Send;

    /// Runs one round and checks its receipts. `key` gives the key for a caller and the number of its call.
    async fn drive(
        &self,
        callers: usize,
        stop: Stop,
        key: impl Fn(usize, usize) -> String + Clone + Send + 'static,
    ) -> Result<Round, Failure> {
        let contender = self.clone();
        let call = move |caller, number| {
            let contender = contender.clone();
            let order = key(caller, number);
            async move {
                let receipt = contender.call(&order).await?;
                if effect::is_receipt(&receipt, &order) { Ok(()) } else { Err("a call returned a wrong result".into()) }
            }
        };
        drive(callers, stop, call).await
    }
}
