//! Finds out why a server closes new connections. The client library discards what the server says before it closes.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::address::Address;

const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the cause, if a plaintext `PING` reveals it.
pub(super) async fn close_reason(address: &Address) -> Option<&'static str> {
    let reply = timeout(PING_TIMEOUT, ping(address)).await.ok()??;
    if reply.starts_with("-ERR max number of clients") {
        Some("the server has reached its connection limit; raise maxclients")
    } else if reply.starts_with("-DENIED") {
        Some("the server is in protected mode; configure a password")
    } else if reply.starts_with("+PONG") || reply.starts_with("-NOAUTH") {
        Some(
            "the server replies to PING but disconnects during the handshake; twemproxy and similar proxies are not supported",
        )
    } else {
        None
    }
}

async fn ping(address: &Address) -> Option<String> {
    let mut socket = TcpStream::connect((address.host.as_str(), address.port)).await.ok()?;
    // Read even if the write fails, because the server may already have sent its error and closed the socket.
    let _ = socket.write_all(b"*1\r\n$4\r\nPING\r\n").await;
    let mut reply = [0; 64];
    let length = socket.read(&mut reply).await.ok()?;
    Some(String::from_utf8_lossy(&reply[..length]).into_owned())
}
