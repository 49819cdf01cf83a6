//! The demo's environment, which consists of a Redis server and a directory that contains the ledger.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, process};

use tempfile::TempDir;
use test_support::{Out, RedisServer};

use crate::error::Error;
use crate::ledger::{self, Entry, Ledger};
use crate::process::Setup;
use crate::worker::URL_VARIABLE;

/// The timeout for a server that may be unreachable.
const LIMIT: Duration = Duration::from_secs(5);

/// The environment of one run. It is cleaned up on drop.
#[derive(Debug)]
pub(crate) struct Stage {
    redis: Redis,
    prefix: String,
    dir: TempDir,
}

#[derive(Debug)]
enum Redis {
    /// A private server, which stops when this process exits for any reason.
    Private(RedisServer),
    /// An external server, which may hold other data.
    Shared { url: String },
}

impl Stage {
    /// Creates an empty ledger, and either uses the server at `REDIS_URL` or starts a private one.
    pub(crate) fn new() -> Result<Self, Error> {
        let redis = match env::var(URL_VARIABLE) {
            Ok(url) if !url.is_empty() => {
                // Check the URL before a worker fails on it, so that a configuration error does not look like a bug in
                // the library.
                redis::cmd("PING").exec(&mut connect(&url)?)?;
                Redis::Shared { url }
            }
            _ => Redis::Private(RedisServer::start()?),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let stage = Self {
            redis,
            prefix: format!("idem-demo-{}-{}", process::id(), now.as_micros()),
            dir: TempDir::with_prefix("idem-payments-")?,
        };
        Ledger::open(&stage.ledger_path())?;
        Ok(stage)
    }

    /// Returns whether the server is external, in which case the demo cannot restart it.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self.redis, Redis::Shared { .. })
    }

    /// Returns the settings for starting workers in this environment.
    pub(crate) fn setup(&self, lease: Duration) -> Setup {
        Setup {
            redis_url: self.url(),
            prefix: self.prefix.clone(),
            is_shared: self.is_shared(),
            ledger: self.ledger_path(),
            lease,
        }
    }

    /// All charges so far.
    pub(crate) fn entries(&self) -> Result<Vec<Entry>, Error> {
        Ok(ledger::read(&self.ledger_path())?)
    }

    /// Prints the locations of the server and the ledger.
    pub(crate) fn introduce(&self, out: Out) {
        match &self.redis {
            Redis::Private(server) => out.line(format_args!("redis:  private server on port {}", server.port())),
            Redis::Shared { .. } => {
                out.line(format_args!(
                    "redis:  {URL_VARIABLE}, using keys {}:*, which are removed afterwards",
                    self.prefix
                ));
            }
        }
        out.line(format_args!("ledger: {}, outside Redis", self.ledger_path().display()));
    }

    /// Disables the cleanup of the ledger, so that it can be inspected after the run.
    pub(crate) fn keep_ledger(&mut self, out: Out) {
        self.dir.disable_cleanup(true);
        out.line(format_args!("The ledger stays at {}.", self.ledger_path().display()));
    }

    fn url(&self) -> String {
        match &self.redis {
            Redis::Private(server) => server.url(),
            Redis::Shared { url } => url.clone(),
        }
    }

    fn ledger_path(&self) -> PathBuf {
        self.dir.path().join("ledger.jsonl")
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if let Redis::Shared { url } = &self.redis
            && let Err(error) = remove_keys(url, &self.prefix)
        {
            // The keys expire after a few minutes, but the server's operator may still want to know about them.
            Out::Stderr.line(format_args!("demo: the keys {}:* could not be removed: {error}", self.prefix));
        }
    }
}

fn connect(url: &str) -> redis::RedisResult<redis::Connection> {
    let connection = redis::Client::open(url)?.get_connection_with_timeout(LIMIT)?;
    connection.set_read_timeout(Some(LIMIT))?;
    Ok(connection)
}

fn remove_keys(url: &str, prefix: &str) -> redis::RedisResult<()> {
    let mut connection = connect(url)?;
    let mut scan = redis::cmd("SCAN");
    scan.cursor_arg(0).arg("MATCH").arg(format!("{prefix}:*")).arg("COUNT").arg(1000);
    let keys: Vec<String> = scan.iter(&mut connection)?.collect::<Result<_, _>>()?;
    for key in keys {
        redis::cmd("DEL").arg(key).exec(&mut connection)?;
    }
    Ok(())
}
