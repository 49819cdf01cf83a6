//! Backs off a request for which the user lacks a permission, because the broker and lapin log each refusal.

use tokio::time::Instant;

use super::errors::is_forbidden;
use super::pace::BACKOFF;

/// The consecutive refusals of one request.
#[derive(Default)]
pub(super) struct Refusals {
    count: u32,
    /// The last refusal, and when the request may be sent again.
    last: Option<(lapin::Error, Instant)>,
}

impl Refusals {
    /// Sends `request`, or returns its last refusal during the backoff.
    pub(super) async fn send<T>(&mut self, request: impl Future<Output = lapin::Result<T>>) -> lapin::Result<T> {
        if let Some((refusal, retry_at)) = &self.last
            && Instant::now() < *retry_at
        {
            return Err(refusal.clone());
        }
        let result = request.await;
        match &result {
            Ok(_) => *self = Self::default(),
            Err(error) if is_forbidden(error) => {
                self.last = Some((error.clone(), Instant::now() + BACKOFF.delay(self.count)));
                self.count = self.count.saturating_add(1);
            }
            Err(_) => {}
        }
        result
    }
}
