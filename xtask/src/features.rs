//! The features of the full build, which the tests, Clippy and rustdoc share.

use std::process::Command;
use std::sync::OnceLock;

use crate::error::Error;
use crate::setup;

/// The features that build wherever idem does.
pub(crate) const PORTABLE: &str = "idem-rs/cache,idem-rs/compression,idem-rs/messagepack,idem-rs/opentelemetry,\
    idem-rs/conformance,idem-rs/postgres,idem-rs/deadpool-postgres,idem-rs/tls-rustls,idem-rs/redis-credentials,\
    idem-rs/testing,idem-rs/outbox,idem-rs/redis-streams,idem-rs/chrono,idem-rs/jiff,idem-rs/time,idem-rs/ulid,\
    idem-rs/uuid,idem-rs/axum,idem-rs/tonic,idem-rs/actix-web,idem-rs/sqlite-bundled";

/// Runs the suite of callers on the stores of those features too.
const CALLERS: &str = "callers/all-stores";

/// The broker clients, with the features that the CLI enables on them. They stay the same when the CLI is built without
/// [`CLI_BROKERS`], so that librdkafka is compiled once.
const BROKERS: &str = "idem-rs/lapin,idem-rs/rdkafka,test-support/openssl,\
    lapin/native-tls,rdkafka/libz,rdkafka/ssl,rdkafka/zstd";
const CLI_BROKERS: &str = "idem-cli/kafka,idem-cli/rabbitmq";

/// sqlx 0.9 and an ORM.
const DRIVERS: &str = "orm-tests/drivers";
/// The minor version of Rust that [`DRIVERS`] require.
const DRIVERS_RUST: u32 = 94;

/// The optional parts of the full build. Each is an error if this machine cannot build it.
pub(crate) struct Features {
    brokers: Result<(), String>,
    drivers: Result<(), String>,
}

impl Features {
    /// Returns what this machine can build, and first installs what the broker clients need.
    ///
    /// Leaving a part out is not an error here, because only the step that tests it is skipped, or fails in CI.
    pub(crate) fn get() -> &'static Self {
        // Cached so that a user who declines an installation is asked only once.
        static FEATURES: OnceLock<Features> = OnceLock::new();
        FEATURES.get_or_init(|| {
            let tools = setup::build_tools().and_then(|_| setup::openssl_headers());
            let brokers = tools.map(drop).map_err(|missing| missing.to_string());
            Self { brokers, drivers: supports_drivers(&rustc_version()) }
        })
    }

    pub(crate) fn require_brokers(&self) -> Result<(), Error> {
        self.brokers.clone().map_err(Error::NotBuilt)
    }

    pub(crate) fn require_drivers(&self) -> Result<(), Error> {
        self.drivers.clone().map_err(Error::NotBuilt)
    }

    /// Returns the value of `--features`.
    pub(crate) fn all(&self) -> String {
        let mut features = self.with_plain_cli();
        if self.brokers.is_ok() {
            features.extend([",", CLI_BROKERS]);
        }
        features
    }

    /// Returns the value of `--features` that builds the CLI as a plain `cargo install` does, and nothing else anew.
    pub(crate) fn with_plain_cli(&self) -> String {
        let features: Vec<_> = [PORTABLE, CALLERS].into_iter().chain(self.optional()).collect();
        features.join(",")
    }

    /// Returns the optional parts that are built, as lists of features.
    pub(crate) fn optional(&self) -> impl Iterator<Item = &'static str> + use<> {
        let brokers = self.brokers.is_ok().then_some(BROKERS);
        let drivers = self.drivers.is_ok().then_some(DRIVERS);
        brokers.into_iter().chain(drivers)
    }
}

fn rustc_version() -> String {
    let program = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(program).arg("--version").output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// Checks the output of `rustc --version`. An unknown version gets to try.
fn supports_drivers(version: &str) -> Result<(), String> {
    match version.split('.').nth(1).and_then(|minor| minor.parse::<u32>().ok()) {
        Some(minor) if minor < DRIVERS_RUST => Err(format!("sqlx 0.9 requires Rust 1.{DRIVERS_RUST}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drivers_need_a_recent_rust() {
        assert!(supports_drivers("rustc 1.93.1 (01f6ddf75 2026-02-11)").is_err());
        assert!(supports_drivers("rustc 1.94.0 (4a4ef493e 2026-03-02)").is_ok());
        assert!(supports_drivers("rustc 1.100.0-nightly").is_ok());
    }

    #[test]
    fn a_part_that_cannot_be_built_is_left_out_and_says_why() {
        let features = Features { brokers: Err("no compiler".to_owned()), drivers: Ok(()) };
        assert_eq!(features.all(), format!("{PORTABLE},{CALLERS},{DRIVERS}"));
        assert_eq!(features.require_brokers().unwrap_err().to_string(), "no compiler");
        assert!(features.require_drivers().is_ok());
    }
}
