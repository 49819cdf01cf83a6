//! A refund whose provider is a file, and the job that scans the store for refunds in doubt.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use idem::postgres::PostgresStore;
use idem::{Attempt, Engine, ProviderReply, RedisStore, idempotent};
use sqlx::PgPool;

use crate::orders::Failure;
use crate::refund_protocol::{Fault, Request};

/// Its ledger has a line for each request, with the refund's number, the provider key and what became of it.
struct Provider {
    ledger: PathBuf,
}

impl Provider {
    /// Returns the provider key of the refund with this number.
    fn find(&self, number: u32) -> Result<Option<String>, Failure> {
        let ledger = fs::read_to_string(&self.ledger)?;
        let key = |line: &str| Some(line.strip_prefix(&format!("{number} "))?.strip_suffix(" paid")?.to_owned());
        Ok(ledger.lines().find_map(key))
    }

    /// Sends a request. A key that is in the ledger repeats its 500, or is still in use.
    fn send(&self, number: u32, key: String, fault: Option<Fault>) -> Result<String, Failure> {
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

#[idempotent(
    name = "payments.refund",
    key = number,
    skip(provider, fault),
    retention = "30d",
    at_most_once,
    recover = async { provider.find(number) },
    recover_after = "5m",
)]
async fn refund(provider: &Provider, number: u32, fault: Option<Fault>) -> Result<String, Failure> {
    if let Some(refund) = provider.find(number)? {
        return Ok(refund);
    }
    let classify = |error: &Failure| match error.to_string().as_str() {
        "failed" => ProviderReply::Failed,
        _ => ProviderReply::Unknown,
    };
    let send = async |key| provider.send(number, key, fault);
    Attempt::current().with_stable_provider_key("production/refund", send, classify).await
}

/// Answers each line of standard input with a result, or with the kind of an error.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(url: &str, ledger: &str) {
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
        let describe =
            |error: Failure| idem::Error::extract(&*error).map_or("failed", |it| it.kind().as_str()).to_owned();
        println!("{}", result.unwrap_or_else(describe));
    }
}
