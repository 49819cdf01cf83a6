//! A program written for ce13f3a. It names the public paths that this release added, except for those that need a
//! broker's client or sqlx 0.9.

use std::error::Error;
use std::io;
use std::time::Duration;

use idem::RedisStore;
use idem::http::StreamFailed;
use idem::queue::{Delivery, Disposition, History, QueueError, RedisStreams, Rules, Source};
use idem::store::Store;

const _: fn(&RedisStore, &idem::store::protocol::Claim) -> bool = Store::has_cached_reply;

/// Calls the methods that a wrapper of a source forwards.
async fn shut_down<S: Source>(source: &S) -> Result<(), QueueError> {
    let prefetched: Vec<Delivery<S::Receipt>> = source.pause().await?;
    source.stop().await?;
    for delivery in &prefetched {
        source.hand_back(delivery).await?;
    }
    Ok(())
}

const _: fn(&RedisStreams<redis::aio::MultiplexedConnection>) = |source| drop(shut_down(source));

#[test]
fn a_retry_waits_for_the_delay_in_its_error() {
    let rules = Rules::<io::Error>::new().retry_after(|_| Some(Duration::from_secs(600)));
    let result: Result<(), _> = Err(io::Error::other("too many requests"));
    assert_eq!(rules.decide(&result, &mut History::default()), Disposition::Retry(Duration::from_secs(600)));
}

#[test]
fn a_failed_stream_keeps_its_cause() {
    let error = StreamFailed::new("shutting down");
    assert_eq!(error.source().unwrap().to_string(), "shutting down");
}
