//! Opens the connections of a source or a publisher.

use std::pin::Pin;
use std::time::Duration;

use futures_util::TryFutureExt;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{AsyncConnectionConfig, Client, ConnectionInfo, ErrorKind, RedisError, RedisResult};
use tokio::time::{sleep, timeout};

/// Well below the idle limits of common NAT gateways and load balancers.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// How often a second attempt starts beside one that is still pending. An attempt stays with the server that it has
/// reached, so it would otherwise delay the recovery from a failover until its timeout.
const HEDGE_INTERVAL: Duration = Duration::from_secs(2);

/// Returns a function that connects `client` to a standalone Redis server, for
/// [`RedisStreams::connect`](crate::RedisStreams::connect), [`connect_at`](crate::RedisStreams::connect_at) and
/// [`RedisStreamsPublisher::connect`](crate::RedisStreamsPublisher::connect).
///
/// It disables redis-rs's timeouts, which are too short for a distant server or a large entry, because those three
/// functions apply their own. **Don't use its connections for anything else**, because they can wait forever.
/// While an attempt to connect gets no reply, the function also tries again every two seconds, in case the address now
/// leads to another server.
///
/// Unless the client already has TCP keepalive, the connections send a probe after 30 idle seconds, so that a NAT
/// gateway or load balancer does not forget them. They always have `TCP_NODELAY`.
///
/// If the server requires a password and the client has none, the function fails with an error that says so.
///
/// # Examples
///
/// ```
/// use idem::queue::{RedisStreams, RedisStreamsPublisher, redis_connector};
///
/// # async fn open() -> anyhow::Result<()> {
/// let client = redis::Client::open(std::env::var("REDIS_URL")?)?;
/// let publisher = RedisStreamsPublisher::connect(redis_connector(client.clone())).await?;
/// let source = RedisStreams::connect(redis_connector(client), "payments", "billing").await?;
/// # Ok(())
/// # }
/// ```
pub fn redis_connector(
    client: Client,
) -> impl Fn() -> Pin<Box<dyn Future<Output = RedisResult<MultiplexedConnection>> + Send>> + Clone + Send + Sync {
    move || Box::pin(connect(with_tcp_settings(client.get_connection_info().clone())))
}

async fn connect(info: ConnectionInfo) -> RedisResult<MultiplexedConnection> {
    let client = Client::open(info)?;
    let open = || log_in(&client).map_err(name_missing_password);
    let hedge = async {
        sleep(HEDGE_INTERVAL).await;
        loop {
            if let Ok(result) = timeout(HEDGE_INTERVAL, open()).await {
                return result;
            }
        }
    };
    tokio::select! {
        biased;
        result = open() => result,
        result = hedge => result,
    }
}

async fn log_in(client: &Client) -> RedisResult<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
    // Without a password, redis-rs may send nothing whose refusal it would report. Any other error is ignored, because
    // the user needs no permission for `PING`.
    if client.get_connection_info().redis_settings().password().is_none()
        && let Err(error) = redis::cmd("PING").exec_async(&mut connection).await
        && needs_login(&error)
    {
        return Err(error);
    }
    Ok(connection)
}

fn needs_login(error: &RedisError) -> bool {
    // redis-rs keeps only the text of a refused `SELECT`.
    error.code() == Some("NOAUTH") || error.detail().is_some_and(|text| text.starts_with("Authentication required"))
}

fn name_missing_password(error: RedisError) -> RedisError {
    if needs_login(&error) {
        (ErrorKind::AuthenticationFailed, "Redis requires a password, but the client's URL has none").into()
    } else {
        error
    }
}

fn with_tcp_settings(info: ConnectionInfo) -> ConnectionInfo {
    let mut settings = info.tcp_settings().clone().set_nodelay(true);
    if settings.keepalive().is_none() {
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE);
        // Without an interval, Linux waits 75 seconds after the first probe. Some other systems cannot set one.
        #[cfg(any(target_os = "linux", target_os = "macos", windows))]
        let keepalive = keepalive.with_interval(KEEPALIVE);
        settings = settings.set_keepalive(keepalive);
    }
    info.set_tcp_settings(settings)
}

#[cfg(test)]
mod tests {
    use redis::IntoConnectionInfo;
    use redis::io::tcp::TcpSettings;

    use super::*;

    #[test]
    fn every_connection_has_keepalive_and_nodelay() {
        for settings in [TcpSettings::default(), TcpSettings::default().set_keepalive(TcpKeepalive::new())] {
            let info =
                with_tcp_settings("redis://127.0.0.1".into_connection_info().unwrap().set_tcp_settings(settings));
            assert!(info.tcp_settings().nodelay() && info.tcp_settings().keepalive().is_some());
        }
    }
}
