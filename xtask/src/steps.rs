//! The steps of `cargo xtask test`, `ci` and `release-check`.

use clap::ValueEnum;

use crate::cargo::{Outcome, cargo, check, clippy};
use crate::error::Error;
use crate::suite::{FEATURES, tests, with_servers};
use crate::{bench, brokers, chaos, lua, published, release, servers, setup, suite};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Step {
    /// The libraries' unit tests, quick integration tests and doctests, on the installed Redis and Postgres
    Test,
    /// The other tests: failovers, transactions, the CLI, earlier releases, the model and the project's tools
    Slow,
    /// The manual's payments, through every sequence of four failures of their provider
    Payments,
    /// Formatting
    Fmt,
    /// luacheck on the Lua scripts
    Lua,
    /// idem by git URL in a year-old lock file
    Published,
    /// Clippy on all targets
    Clippy,
    /// rustdoc, without warnings
    Doc,
    /// The compile errors of the macros
    Ui,
    /// The Redis store on Redis 6.2, Redis 8.8 and Valkey 9.1
    Servers,
    /// Tests and Clippy with sqlx 0.9 and an ORM adapter, which require Rust 1.94
    Drivers,
    /// Tests and Clippy with `RabbitMQ` 4 and Apache Kafka 4
    Brokers,
    /// Results and fingerprints with the optional features of `serde_json`
    SerdeJson,
    /// Each alert fires on a real Prometheus, and Chromium shows the dashboard page
    Alerts,
    /// Two minutes of fault injection on every setup, with a fixed seed
    Chaos,
    /// cargo-semver-checks against the latest release
    Semver,
    /// cargo-deny's checks of licenses, bans and sources
    Deny,
    /// A build on the minimum supported Rust version
    Msrv,
    /// actionlint on the GitHub workflows
    Workflow,
    /// README's program, metrics and test, with the newest dependencies and a git dependency on the current commit
    Install,
    /// Every published package builds from its archive
    Archives,
    /// The built packages with their lowest dependency versions, for each group of features
    #[value(alias = "features", alias = "package")]
    Lowest,
    /// rustdoc with all features, without warnings
    AllDocs,
    /// The SQS example, against moto
    Sqs,
    /// The slow tests on Apache Kafka, with killed consumers and brokers
    Kafka,
}

/// The steps of `cargo xtask ci`, with those that fail fastest first.
pub(crate) const CI: &[Step] = &[
    Step::Fmt,
    Step::Lua,
    Step::Published,
    Step::Clippy,
    Step::Doc,
    Step::Slow,
    Step::Payments,
    Step::Ui,
    Step::SerdeJson,
    Step::Servers,
    Step::Drivers,
    Step::Brokers,
    Step::Alerts,
    Step::Chaos,
];

/// The steps of `cargo xtask release-check`.
pub(crate) const RELEASE: &[Step] = &[
    Step::Workflow,
    Step::Deny,
    Step::Msrv,
    Step::Install,
    Step::Archives,
    Step::Lowest,
    Step::AllDocs,
    Step::Semver,
    Step::Sqs,
    Step::Kafka,
];

/// Any crate of an application can enable these, and they must not change results or fingerprints.
const SERDE_JSON: &str = "serde_json/arbitrary_precision,serde_json/preserve_order,serde_json/raw_value,\
    serde_json/unbounded_depth";

/// A test that waits for more than a minute.
const ALERTS: &str = "each_alert_fires_on_its_cause";
/// The tests that need Chromium.
const BROWSER: &str = "browser::in_chromium";
/// A test that keeps every core busy.
const PAYMENTS: &str = "four_events_never";
/// A test that runs a build of its own.
const UI: &str = "mistakes_produce_one_compile_error_at_the_right_span";

const DRIVERS: [&str; 4] = ["--package", "orm-tests", "--features", "drivers"];

impl Step {
    /// Returns the step's name in `--only`.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether a missing program fails the step even outside CI.
    pub(crate) fn is_required(self) -> bool {
        !CI.contains(&self)
    }

    pub(crate) fn run(self) -> Result<Outcome, Error> {
        match self {
            Self::Test => suite::quick(),
            Self::Slow => suite::slow(&[ALERTS, BROWSER, PAYMENTS, UI]),
            Self::Payments => check(&mut tests(&["--test", "api", "--", PAYMENTS])?),
            Self::Fmt => {
                check(&mut cargo(&["fmt", "--all", "--check"]))?.and(cargo(&["fmt", "--check"]).args(brokers::SQS))
            }
            Self::Lua => check(&mut lua::lint()?),
            Self::Published => published::check_adoption(),
            Self::Lowest => published::check_lowest(),
            Self::Clippy => {
                check(&mut clippy(&["--workspace", "--features", FEATURES]))?.and(&mut clippy(&bench::PEER))
            }
            Self::Doc => {
                // With the examples, dependencies have the same features as for Clippy and are not rebuilt.
                let mut doc =
                    cargo(&["doc", "--workspace", "--no-deps", "--features", FEATURES, "--lib", "--examples"]);
                check(doc.env("RUSTDOCFLAGS", "-D warnings"))
            }
            Self::Ui => check(&mut tests(&["--test", "ui"])?),
            Self::Servers => servers::check(),
            Self::Drivers => check(with_servers(&["test"])?.args(DRIVERS))?.and(&mut clippy(&DRIVERS)),
            Self::SerdeJson => check(&mut tests(&["--features", SERDE_JSON, "--test", "codec"])?),
            Self::Alerts => {
                // Without Chromium, its tests report themselves as skipped, or fail in CI.
                let _ = setup::chromium().inspect_err(|missing| eprintln!("xtask: {missing}"));
                check(&mut tests(&["--test", "dashboards", "--", ALERTS, BROWSER])?)
            }
            Self::Chaos => chaos::check_in_ci(),
            Self::Brokers => brokers::rabbitmq_and_kafka(),
            Self::Sqs => brokers::sqs(),
            Self::Kafka => brokers::slow_kafka(),
            Self::Semver => release::semver(),
            Self::Archives => check(&mut published::package()),
            Self::AllDocs => release::docs(),
            Self::Deny => release::deny(),
            Self::Msrv => release::msrv(),
            Self::Workflow => release::workflow(),
            Self::Install => release::install(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_belongs_to_exactly_one_command() {
        let all = [&[Step::Test], CI, RELEASE].concat();
        for step in Step::value_variants() {
            assert_eq!(all.iter().filter(|other| *other == step).count(), 1, "{step:?}");
        }
    }

    #[test]
    fn the_step_names_of_earlier_releases_are_accepted() {
        for name in "fmt lua clippy features doc package published servers serde-json alerts test".split(' ') {
            assert!(Step::from_str(name, false).is_ok(), "{name}");
        }
    }
}
