//! Gives the user's connection time to recover.

use std::time::Duration;

use redis::{RedisError, RedisResult, RetryMethod};
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::error::QueueError;

/// Not every connection type reconnects, so errors that last this long are reported to the caller.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(1) };

pub(super) fn is_transient(error: &RedisError) -> bool {
    !matches!(error.retry_method(), RetryMethod::NoRetry | RetryMethod::AskRedirect | RetryMethod::MovedRedirect)
}

pub(super) async fn with_retries<T, F: Future<Output = RedisResult<T>>>(
    request: impl Fn() -> F,
) -> Result<T, QueueError> {
    let (mut retries, mut since) = (0, None);
    loop {
        match request().await {
            Err(error) if is_transient(&error) && since.get_or_insert_with(Instant::now).elapsed() < RECOVERY_LIMIT => {
            }
            result => return result.map_err(QueueError::client),
        }
        sleep(BACKOFF.delay(retries)).await;
        retries += 1;
    }
}
