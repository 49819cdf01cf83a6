//! The server matrix: the suites of the stores, Redis Streams and the outbox on other versions of their servers.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::ValueEnum;

use crate::cargo::Outcome;
use crate::error::Error;
use crate::suite::tests;
use crate::{conda, skipped};

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Server {
    #[value(name = "redis-6.2")]
    Redis6,
    #[value(name = "redis-8.8")]
    Redis8,
    #[value(name = "valkey-9.1")]
    Valkey9,
}

impl Server {
    pub(crate) fn program(self) -> Result<PathBuf, Error> {
        conda::program(match self {
            Self::Redis6 => "redis-server=6.2",
            Self::Redis8 => "redis-server=8.8",
            Self::Valkey9 => "valkey-server=9.1",
        })
    }
}

/// The modules of idem-redis's test `store` whose behavior depends on the server's version.
const MODULES: &[&str] = &[
    "completion::",
    "conformance::",
    "durability::",
    "eviction::persistence::",
    "eviction::ttl_limits::",
    "full::",
    "incidents::flushes::",
    "listing::",
    "ready::",
    "retries::a_burst",
    "sentinels::a_coordinated",
];

/// Each test binary, and its filters.
const SUITES: [(&str, &[&str]); 3] =
    [("store", MODULES), ("lockstep", &["--skip", "postgres"]), ("queue", &["redis_streams::"])];

/// The same for Postgres.
const POSTGRES_SUITES: [(&str, &[&str]); 4] = [
    ("postgres", &[]),
    ("postgres_conformance", &[]),
    ("lockstep", &["postgres"]),
    ("queue", &["outbox::", "--skip", "kafka", "--skip", "rabbitmq"]),
];

pub(crate) fn check() -> Result<Outcome, Error> {
    match check_redis()? {
        Outcome::Passed => check_postgres(),
        failed => Ok(failed),
    }
}

fn check_postgres() -> Result<Outcome, Error> {
    let program = conda::prefix("postgresql=18")?.join("bin/postgres");
    eprintln!("\nxtask: servers: {}", program.display());
    let mut outcome = Outcome::Passed;
    for (target, filters) in POSTGRES_SUITES {
        let mut suite = tests(&["--test", target, "--"])?;
        outcome = outcome.and(suite.args(filters).env("IDEM_POSTGRES", &program))?;
    }
    Ok(outcome)
}

fn check_redis() -> Result<Outcome, Error> {
    let mut outcome = Outcome::Passed;
    let mut never_ran: Option<BTreeSet<String>> = None;
    for server in Server::value_variants() {
        let program = server.program()?;
        eprintln!("\nxtask: servers: {}", program.display());
        for (target, filters) in SUITES {
            let mut suite = tests(&["--test", target, "--"])?;
            outcome =
                outcome.and(suite.args(filters).env("IDEM_REDIS_SERVER", &program).env("PROPTEST_CASES", "100"))?;
        }
        let skipped = skipped::take();
        never_ran = Some(never_ran.map_or_else(|| skipped.clone(), |so_far| &so_far & &skipped));
    }
    let never_ran: Vec<_> = never_ran.into_iter().flatten().collect();
    if outcome == Outcome::Passed && !never_ran.is_empty() {
        outcome = Outcome::Failed(format!("skipped on every server: {}", never_ran.join(", ")));
    }
    Ok(outcome)
}
