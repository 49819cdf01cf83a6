//! A refund whose provider is a file, and the job that scans the store for refunds in doubt.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use idem::postgres::PostgresStore;
use idem::{Attempt, Engine, RedisStore};
use sqlx::PgPool;

use crate::orders::Failure;
use crate::refund_protocol::{Fault, Request};

/// Its ledger has a line for each request, with the refund's number, the provider key and what became of it.
pub(crate) struct Provider {
    ledger: PathBuf,
}

impl Provider {
    /// Returns the provider key of the refund with this number.
    pub(crate) fn find(&self, number: u32) -> Result<Option<String>, Failure> {
        let ledger = fs::read_to_string(&self.ledger)?;
        let key = |line: &str| Some(line.strip_prefix(&format!("{number} "))?.strip_suffix(" paid")?.to_owned());
        Ok(ledger.lines().find_map(key))
    }

    /// The refund's body.
    pub(crate) async fn find_or_send(&self, number: u32, fault: Option<Fault>) -> Result<String, Failure> {
        if let Some(refund) = self.find(number)? {
            return Ok(refund);
        }
        let request = async |key| self.send(number, key, fault);
        Attempt::current().with_provider_key("production/refund", request, |_| false).await
    }

    /// Sends a request. A key that is in the ledger repeats its 500, or is still in use.
    pub(crate) fn send(&self, number: u32, key: String, fault: Option<Fault>) -> Result<String, Failure> {
        let ledger = fs::read_to_string(&self.ledger)?;
        if let Some(status) = ledger.lines().find_map(|line| line.strip_prefix(&format!("{number} {key} "))) {
            return Err(Failure::from(status));
        }
        let status = match fault {
            None => "paid",
            Some(Fault::ServerError) => "failed",
            Some(Fault::Timeout | Fault::Crash) => "pending",
        };
        writeln!(OpenOptions::new().append(true).open(&self.ledger)?, "{number} {key} {status}")?;
        match fault {
            None => Ok(key),
            Some(Fault::Timeout | Fault::ServerError) => Err(Failure::from(status)),
            Some(Fault::Crash) => std::process::exit(1),
        }
    }

    async fn settle(&self, age: Duration) -> Result<String, Failure> {
        let engine = Engine::current();
        let unresolved = engine.unresolved("payments.refund", age).await?;
        for (identity, record) in &unresolved {
            let number = identity.key_parts().expect("a key")[0].parse()?;
            let resolving = engine.resolve(identity, record.fence);
            match self.find(number)? {
                Some(refund) => resolving.completed(&refund).await?,
                None => resolving.rejected().await?,
            };
        }
        Ok(format!("settled {}", unresolved.len()))
    }
}

/// Answers each line of standard input with a result, or with the kind of an error.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(
    url: &str,
    ledger: &str,
    refund: impl AsyncFn(&Provider, u32, Option<Fault>) -> Result<String, Failure>,
) {
    let engine = if url.starts_with("redis") {
        Engine::builder(RedisStore::from_url(url).expect("a URL"))
    } else {
        Engine::builder(PostgresStore::new(&PgPool::connect_lazy(url).expect("a URL")))
    };
    idem::install(engine.store_timeout(Duration::from_secs(30)).build().expect("an engine")).expect("the first engine");
    let provider = Provider { ledger: ledger.into() };
    for line in io::stdin().lines() {
        let result = match serde_json::from_str(&line.expect("standard input")).expect("a request") {
            Request::Refund { number, fault } => refund(&provider, number, fault).await,
            Request::Job { age } => provider.settle(age).await,
        };
        let describe = |error: Failure| idem::Error::find(&*error).map_or("failed", |it| it.kind().as_str()).to_owned();
        println!("{}", result.unwrap_or_else(describe));
    }
}
