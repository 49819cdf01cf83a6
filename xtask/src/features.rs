//! The features of the full build, which the tests, Clippy and rustdoc share.

use std::sync::OnceLock;

use crate::error::Error;
use crate::setup;

/// The features that build wherever idem does.
const PORTABLE: &str = "idem-rs/cache,idem-rs/compression,idem-rs/messagepack,idem-rs/opentelemetry,\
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

/// The optional part of the full build, which is an error if this machine cannot build it.
pub(crate) struct Features {
    brokers: Result<(), String>,
}

impl Features {
    /// Returns what this machine can build, and first installs what the broker clients need.
    ///
    /// Leaving them out is not an error here, because only the step that tests them is skipped, or fails in CI.
    pub(crate) fn get() -> &'static Self {
        // Cached so that a user who declines an installation is asked only once.
        static FEATURES: OnceLock<Features> = OnceLock::new();
        FEATURES.get_or_init(|| {
            let tools = setup::build_tools().and_then(|_| setup::openssl_headers());
            let brokers = tools.map(drop).map_err(|missing| missing.to_string());
            Self { brokers }
        })
    }

    pub(crate) fn require_brokers(&self) -> Result<(), Error> {
        self.brokers.clone().map_err(Error::NotBuilt)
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

    /// Returns the features of the broker clients, if they are built.
    pub(crate) fn optional(&self) -> Option<&'static str> {
        self.brokers.is_ok().then_some(BROKERS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_clients_that_cannot_be_built_are_left_out_with_the_reason() {
        let features = Features { brokers: Err("no compiler".to_owned()) };
        assert_eq!(features.all(), format!("{PORTABLE},{CALLERS}"));
        assert_eq!(features.require_brokers().unwrap_err().to_string(), "no compiler");
    }
}
