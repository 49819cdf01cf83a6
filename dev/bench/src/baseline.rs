//! The hand-written baseline, which sends the same two commands as idem and does only what this one function needs.
//!
//! It has no fingerprint, fencing token, lease renewal or takeover. It does all the work that a caller can observe,
//! over shared connections, and its keys and values are as long as idem's.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Cmd, IntoConnectionInfo, Script};

use crate::effect::effect;
use crate::failure::Failure;
use crate::outcome::Outcome;

/// More connections do not increase the throughput.
const CONNECTIONS: usize = 2;
const TIMEOUT: Duration = Duration::from_millis(900);
/// idem's default retention.
pub(crate) const TTL_MS: u64 = 86_400_000;
/// The lengths of idem's headers.
const CLAIM_LENGTH: usize = 76;
const HEADER_LENGTH: usize = 40;
/// Padding that stands in for the fields of idem's header.
const BLANK: &str = "............................................................................";

static COMPLETE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local raw = redis.call('GET', KEYS[1])
         if not raw or string.sub(raw, 2, 33) ~= ARGV[1] then return 0 end
         redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3])
         return 1",
    )
});

#[derive(Clone)]
pub(crate) struct Baseline {
    shared: Arc<Shared>,
    ifeq: bool,
}

struct Shared {
    connections: [MultiplexedConnection; CONNECTIONS],
    turn: AtomicUsize,
}

impl Baseline {
    /// Connects to the server, and sets `TCP_NODELAY` if `at_once` is true.
    ///
    /// Without that option, the kernel sends fewer and fuller packets, which costs up to a round trip on a real
    /// network.
    pub(crate) async fn connect(url: &str, at_once: bool) -> Result<Self, Failure> {
        let client = client(url, at_once)?;
        let config = AsyncConnectionConfig::new().set_response_timeout(Some(TIMEOUT));
        let connect = || client.get_multiplexed_async_connection_with_config(&config);
        let connections = [connect().await?, connect().await?];
        Ok(Self { shared: Arc::new(Shared { connections, turn: AtomicUsize::new(0) }), ifeq: false })
    }

    /// Completes with `SET … IFEQ` instead of a script.
    pub(crate) fn with_ifeq(self) -> Self {
        Self { ifeq: true, ..self }
    }

    /// Returns a clone of the next connection, as an application would take one from its state for each command.
    pub(crate) fn connection(&self) -> MultiplexedConnection {
        let turn = self.shared.turn.fetch_add(1, Ordering::Relaxed);
        self.shared.connections[turn % CONNECTIONS].clone()
    }

    async fn complete(&self, key: &str, token: &str, result: &str) -> Result<(), Failure> {
        let completed: bool = if self.ifeq {
            let mut set = redis::cmd("SET");
            set.arg(key).arg(settled(result)?).arg("IFEQ").arg(claimed(token)).arg("PX").arg(TTL_MS);
            set.query_async(&mut self.connection()).await?
        } else {
            COMPLETE.key(key).arg(token).arg(settled(result)?).arg(TTL_MS).invoke_async(&mut self.connection()).await?
        };
        completed.then_some(()).ok_or_else(|| "the claim was lost".into())
    }

    pub(crate) async fn call(&self, order: &str) -> Result<Outcome, Failure> {
        let key = key(order);
        let token = token();
        let earlier: Option<Vec<u8>> = claim(&key, &token).query_async(&mut self.connection()).await?;
        match earlier.as_deref() {
            None => {
                let result = effect(order).await;
                self.complete(&key, &token, &result).await?;
                Ok(Outcome::Result(result))
            }
            Some([b'C', rest @ ..]) => Ok(Outcome::Result(serde_json::from_slice(&rest[HEADER_LENGTH - 1..])?)),
            Some(_) => {
                let left: u64 = redis::cmd("PTTL").arg(&key).query_async(&mut self.connection()).await?;
                Ok(Outcome::Conflict(Duration::from_millis(left)))
            }
        }
    }
}

fn client(url: &str, nodelay: bool) -> Result<redis::Client, Failure> {
    let settings = TcpSettings::default().set_nodelay(nodelay);
    Ok(redis::Client::open(url.into_connection_info()?.set_tcp_settings(settings))?)
}

fn key(order: &str) -> String {
    format!("hand:{{bench.charge::{order}}}")
}

fn token() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn claimed(token: &str) -> String {
    ["I", token, &BLANK[..CLAIM_LENGTH - 1 - token.len()]].concat()
}

fn claim(key: &str, token: &str) -> Cmd {
    let mut set = redis::cmd("SET");
    set.arg(key).arg(claimed(token)).arg("NX").arg("GET").arg("PX").arg(TTL_MS);
    set
}

fn settled(result: &str) -> Result<Vec<u8>, Failure> {
    let mut settled = ["C", &BLANK[..HEADER_LENGTH - 1]].concat().into_bytes();
    serde_json::to_writer(&mut settled, result)?;
    Ok(settled)
}
