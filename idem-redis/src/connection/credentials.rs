//! Re-authenticates open connections when their credentials rotate. redis-rs can do this too, but it does not retry a
//! failed `AUTH`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use redis::aio::MultiplexedConnection;
use redis::{BasicAuth, ConnectionInfo, ErrorKind, RedisResult, StreamingCredentialsProvider};

use crate::error::{RedisCause, RequestError};

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

pub(super) type Provider = Arc<dyn StreamingCredentialsProvider>;

/// Adds the provider's current credentials to `info`.
pub(super) async fn apply(provider: &Provider, info: ConnectionInfo) -> RedisResult<ConnectionInfo> {
    let current = provider.subscribe().next().await;
    let current = current.ok_or((ErrorKind::AuthenticationFailed, "the provider yielded no credentials"))??;
    let login = info.redis_settings().clone().set_username(current.username()).set_password(current.password());
    Ok(info.set_redis_settings(login))
}

/// Authenticates `client` with each update, until the server accepts it or a newer one arrives.
pub(super) async fn rotate(provider: Provider, mut client: MultiplexedConnection, on_accepted: impl Fn()) {
    let updates = provider.subscribe().filter_map(|update| {
        if update.is_err() {
            // Don't log the error itself, because its text may contain a token.
            tracing::warn!("the Redis credentials provider returned an error");
        }
        std::future::ready(update.ok())
    });
    let mut updates = updates.fuse();
    let mut next = updates.next().await;
    while let Some(credentials) = next {
        next = tokio::select! {
            Some(newer) = updates.next() => Some(newer),
            is_accepted = authenticate(&mut client, &credentials) => {
                if !is_accepted {
                    return;
                }
                on_accepted();
                updates.next().await
            }
        };
    }
}

/// Retries `AUTH` until the server accepts it, or returns `false` if the connection closes first. A rejected `AUTH`
/// leaves the previous login in place.
async fn authenticate(client: &mut MultiplexedConnection, credentials: &BasicAuth) -> bool {
    let mut backoff = MIN_BACKOFF;
    loop {
        match redis::cmd("AUTH").arg(credentials.username()).arg(credentials.password()).exec_async(client).await {
            Ok(()) => return true,
            Err(error) if error.is_connection_dropped() && !error.is_timeout() => return false,
            Err(error) if backoff == MIN_BACKOFF => {
                let cause = RedisCause::from(RequestError::from_send(&error));
                tracing::warn!(%cause, "Redis did not accept the new credentials; retrying");
            }
            Err(_) => {}
        }
        tokio::time::sleep(rand::random_range(backoff / 2..=backoff)).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}
