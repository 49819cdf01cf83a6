//! The `cargo test` command that all test steps share, so that they share one build.

use std::num::NonZero;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::thread;

use crate::cargo::cargo;
use crate::error::Error;
use crate::{setup, skipped};

/// The features of that build. Broker clients and additional Postgres drivers have their own steps.
pub(crate) const FEATURES: &str = "idem-rs/cache,idem-rs/compression,idem-rs/messagepack,idem-rs/opentelemetry,\
    idem-rs/conformance,idem-rs/postgres,idem-rs/deadpool-postgres,idem-rs/tls-rustls,idem-rs/redis-credentials,idem-rs/testing,\
    idem-rs/outbox,idem-rs/redis-streams,\
    idem-rs/chrono,idem-rs/jiff,idem-rs/time,idem-rs/ulid,idem-rs/uuid,idem-rs/axum,idem-rs/tonic,idem-rs/actix-web";

/// Returns `cargo test` for the workspace, followed by `args`.
pub(crate) fn tests(args: &[&str]) -> Result<Command, Error> {
    let mut command = with_servers(&["test", "--workspace", "--features", FEATURES, "--no-fail-fast"])?;
    command.args(args);
    Ok(command)
}

/// Returns a cargo command whose tests find their servers, which are installed first if needed.
pub(crate) fn with_servers(args: &[&str]) -> Result<Command, Error> {
    // Cached so that a user who declines an installation is asked only once.
    static PROGRAMS: OnceLock<Vec<(&str, PathBuf)>> = OnceLock::new();
    if PROGRAMS.get().is_none() {
        let _ = PROGRAMS.set(programs()?);
    }
    let mut command = cargo(args);
    command.envs(PROGRAMS.get().into_iter().flatten().cloned());
    command.env(test_support::skip::LOG_VARIABLE, skipped::log());
    // Most tests wait for a server, so more of them run concurrently than there are cores.
    let cores = thread::available_parallelism().map_or(2, NonZero::get);
    command.env("RUST_TEST_THREADS", (3 * cores).to_string()).env("PROPTEST_CASES", "500");
    Ok(command)
}

/// Returns the programs that tests need, by environment variable. Of these, only Redis is required, except in CI.
fn programs() -> Result<Vec<(&'static str, PathBuf)>, Error> {
    setup::clients()?;
    let mut programs = vec![("IDEM_REDIS_SERVER", setup::redis_server()?)];
    let optional = [
        ("IDEM_POSTGRES", setup::postgres()),
        ("IDEM_PGBOUNCER", setup::pgbouncer()),
        ("IDEM_TWEMPROXY", setup::twemproxy()),
        ("IDEM_PROMETHEUS", setup::prometheus()),
        ("IDEM_LOCALES", setup::locales()),
    ];
    for (variable, found) in optional {
        match found {
            Ok(program) => programs.push((variable, program)),
            Err(missing) if setup::is_set("CI") => return Err(missing),
            Err(missing) => eprintln!("\nxtask: some tests will be skipped: {missing}"),
        }
    }
    Ok(programs)
}
