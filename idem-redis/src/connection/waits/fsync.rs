//! Evidence of an fsync, for servers whose `WAITAOF` may answer early (redis/redis#13793).
//!
//! With `appendfsync everysec`, such a server confirms any write if an fsync has *started* within the last second. A
//! confirmation more than a second after a record was written therefore proves that an fsync has started since, and
//! `INFO` shows when it has finished. With `appendfsync always`, the answer is correct.

use std::collections::HashMap;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};
use tokio::time::{Instant, sleep};

use crate::error::RequestError;
use crate::info::{Info, text};

/// The interval of `everysec`, with a margin for the server's cached clock.
const INTERVAL: Duration = Duration::from_millis(1010);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The shortest timeout that leaves time for an fsync after the interval.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_millis(1100);

pub(super) const NO_EVIDENCE: &str = "this server's WAITAOF can answer before the fsync, so Durability::Fsynced needs \
    either `appendfsync always` and +config|get, or a timeout of 2 s and +info";

pub(super) fn policy_command() -> Cmd {
    redis::cmd("CONFIG").arg("GET").arg("appendfsync").take()
}

pub(super) fn is_always(reply: Option<Value>) -> bool {
    let config = reply.and_then(|reply| redis::from_redis_value::<HashMap<String, String>>(reply).ok());
    config.is_some_and(|config| config.get("appendfsync").is_some_and(|policy| policy == "always"))
}

/// What polling the server has shown.
#[derive(Debug, Clone, Copy)]
pub(super) enum FsyncState {
    /// No fsync is in progress, and the last one succeeded.
    Idle {
        clock: Duration,
        rewrites: u64,
    },
    TimedOut,
    /// `INFO` is denied or lacks the fields.
    Unobservable,
}

/// Waits until every fsync that started within the last second covers the writes that precede this call.
pub(super) async fn outlast_interval(
    client: &mut MultiplexedConnection,
    deadline: Instant,
) -> Result<FsyncState, RequestError> {
    // While an fsync is in progress, the server delays appending new writes to the AOF. Start timing the interval only
    // once that fsync has finished.
    let start = until_idle(client, deadline).await?;
    let FsyncState::Idle { clock, .. } = start else { return Ok(start) };
    let mut remaining = INTERVAL;
    while !remaining.is_zero() {
        if Instant::now() + remaining > deadline {
            return Ok(FsyncState::TimedOut);
        }
        sleep(remaining).await;
        // The server schedules fsyncs by its wall clock, which can be set back, so check that the interval has also
        // passed on that clock.
        let Some(now) = server_time(&read_info(client).await?) else { return Ok(FsyncState::Unobservable) };
        remaining = (clock + INTERVAL).saturating_sub(now);
    }
    Ok(start)
}

pub(super) async fn until_idle(
    client: &mut MultiplexedConnection,
    deadline: Instant,
) -> Result<FsyncState, RequestError> {
    loop {
        let info = read_info(client).await?;
        let (Some(clock), Some(rewrites), Some(pending)) =
            (server_time(&info), info.number("aof_rewrites"), info.number("aof_pending_bio_fsync"))
        else {
            return Ok(FsyncState::Unobservable);
        };
        if pending == 0 && info.field("aof_last_write_status") == Some("ok") {
            return Ok(FsyncState::Idle { clock, rewrites });
        }
        if Instant::now() >= deadline {
            return Ok(FsyncState::TimedOut);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn read_info(client: &mut MultiplexedConnection) -> Result<Info, RequestError> {
    let reply = client.send_packed_command(redis::cmd("INFO").arg("server").arg("persistence")).await;
    reply.map(|reply| Info(text(reply))).map_err(|error| RequestError::from_send(&error))
}

fn server_time(info: &Info) -> Option<Duration> {
    info.number("server_time_usec").map(Duration::from_micros)
}
