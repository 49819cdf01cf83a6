//! The steps of `cargo xtask test`, `ci` and `release-check`.

use clap::ValueEnum;

use crate::cargo::{Outcome, UNOPTIMIZED_LIBRDKAFKA, cargo, check, check_some, clippy};
use crate::error::Error;
use crate::features::Features;
use crate::suite::tests;
use crate::{
    bench, brokers, chaos, count, dynamodb, jobs, lua, mixin, published, release, seeds, servers, setup, suite,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Step {
    /// The quick tests and doctests of a default build, on the installed Redis
    Test,
    /// The tests and doctests of the whole workspace with all features, except for those that have their own step
    Workspace,
    /// The manual's payments, through every sequence of four failures of their provider, and the payment example
    /// with killed workers
    Payments,
    /// The default seeds of the engine's simulation, and its scoreboard
    Workloads,
    /// Formatting
    Fmt,
    /// luacheck on the Lua scripts
    Lua,
    /// The rules, the alerts and the dashboard are what the mixin generates
    Mixin,
    /// Clippy on all targets
    Clippy,
    /// rustdoc, without warnings
    Doc,
    /// The compile errors of the macros
    Ui,
    /// The Redis store and Redis Streams on Redis 6.2, Redis 8.8 and Valkey 9.1, and the Postgres suites on Postgres 18
    Servers,
    /// Rolling updates of Redis, under Sentinel and in a cluster, repeat no payment
    Rollouts,
    /// The Redis store reconnects with `tls-native-tls` without stalling its runtime
    NativeTls,
    /// The tests on `RabbitMQ` 4 and Apache Kafka 4
    Brokers,
    /// The CLI without its broker features
    PlainCli,
    /// Results, fingerprints and the key of a tool call with the optional features of `serde_json`
    SerdeJson,
    /// Builds without the feature `compression` leave a compressed result alone
    Uncompressed,
    /// Every `f32` is replayed exactly, in an optimized build
    Floats,
    /// Each alert fires on a real Prometheus, Chromium shows the dashboard page, and the mixin's presets and settings work
    Alerts,
    /// Two minutes of fault injection on every setup, with a fixed seed
    Chaos,
    /// cargo-semver-checks against the latest release
    Semver,
    /// cargo-deny's checks of licenses, bans and sources
    Deny,
    /// The checkout example compiles with Rust's next trait solver
    NextSolver,
    /// actionlint on the GitHub workflows
    Workflow,
    /// README's program, metrics and test, and the payment example, with the newest dependencies and a git dependency on
    /// the current commit
    Install,
    /// The SQLite features resolve beside other drivers, and run on the oldest and the newest rusqlite
    Sqlite,
    /// Every published package builds from its archive
    Archives,
    /// Each group of features compiles alone, with the latest dependencies
    Features,
    /// rustdoc with all features, without warnings or dead links in the manual
    AllDocs,
    /// The SQS example, against moto
    Sqs,
    /// The DynamoDB example, against dynalite
    Dynamodb,
    /// The manual's scheduled job through a simulated year, and on three replicas, also under two schedulers. Its
    /// background job on apalis
    Jobs,
    /// The recipes through the drills with long work and long outages, in an optimized build
    Drills,
    /// A day of each recipe's ordinary traffic fires no unexpected alert, the queued webhook outlasts long faults, and
    /// the runbook resolves 500 records
    Recipes,
    /// The slow tests on Apache Kafka, with killed consumers and brokers
    Kafka,
    /// Workers on every broker, with messages that end their process, and the slow tests on `RabbitMQ`
    Exits,
    /// Each long-lived component recovers from faults that last two minutes
    Lasting,
    /// 2,000 seeds of the engine's simulation in an optimized build, and the slowest tests of overload
    Simulation,
    /// A function and the named HTTP layer take at most 5% more instructions and allocations than in the previous release
    Counts,
}

/// The steps of `cargo xtask ci`.
pub(crate) const CI: &[Step] =
    &[Step::Fmt, Step::Lua, Step::Mixin, Step::Workspace, Step::Brokers, Step::Workloads, Step::Clippy];

/// The steps of `cargo xtask release-check`.
pub(crate) const RELEASE: &[Step] = &[
    Step::Workflow,
    Step::Deny,
    Step::Alerts,
    Step::Chaos,
    Step::Servers,
    Step::Rollouts,
    Step::NativeTls,
    Step::Kafka,
    Step::Exits,
    Step::Lasting,
    Step::Sqs,
    Step::Dynamodb,
    Step::Jobs,
    Step::Recipes,
    Step::PlainCli,
    Step::Doc,
    Step::SerdeJson,
    Step::Uncompressed,
    Step::Ui,
    Step::Payments,
    Step::Simulation,
    Step::Floats,
    Step::Drills,
    Step::Counts,
    Step::NextSolver,
    Step::Install,
    Step::Sqlite,
    Step::Archives,
    Step::Features,
    Step::AllDocs,
    Step::Semver,
];

/// These steps mostly compute. They run one after another and in this order, at a low priority and concurrently with
/// the others, whose tests often wait for a server.
pub(crate) const BACKGROUND: &[Step] = &[
    // Clippy locks the directory of the build. After this step, the tests have usually started and don't need it.
    Step::Workloads,
    Step::Clippy,
    Step::NextSolver,
    // These three share a directory, so they must not overlap.
    Step::Sqlite,
    Step::Archives,
    Step::Features,
    Step::Install,
    Step::AllDocs,
    Step::Semver,
];

/// Any crate of an application can enable these, and they must not change results or fingerprints.
const SERDE_JSON: &str = "serde_json/arbitrary_precision,serde_json/preserve_order,serde_json/raw_value,\
    serde_json/unbounded_depth";

/// Tests that wait for more than a minute.
const ALERTS: [&str; 2] = ["each_alert_fires_on_its_cause", "no_alert_fires_in_a_healthy_run"];
/// The tests that need Chromium.
const BROWSER: &str = "browser::in_chromium";
/// Tests that keep every core busy.
const PAYMENTS: &str = "four_events_never";
/// The engine's simulation, which does so too.
const WORKLOADS: &str = "workloads::";
/// The slowest of the engine's other tests, which simulate tens of thousands of calls on a paused clock.
const OVERLOADS: [&str; 2] = ["refusal::", "callers_with_deadlines_are_served_at_capacity"];
const RELEASE_SEEDS: &str = "2000";
/// The test targets of the recipes.
const RECIPES: [&str; 4] = ["--test", "recipes", "--test", "scheduled_job"];
/// Their tests that need an optimized build.
const SLOW_DRILLS: &str = "survives_the_slow_drills";
/// A test that starts the CLI hundreds of times.
const RUNBOOK: &str = "five_hundred_records_are_resolved_with_the_runbook";
/// A test that runs a build of its own.
const UI: &str = "mistakes_produce_one_compile_error_at_the_right_span";

impl Step {
    /// Returns the step's name in `--only`.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether a missing program fails the step even outside CI.
    pub(crate) fn is_required(self) -> bool {
        self == Self::Workspace || !CI.contains(&self)
    }

    /// Runs the step. Only the steps of `cargo xtask test` take a `filter`.
    pub(crate) fn run(self, filter: Option<&str>) -> Result<Outcome, Error> {
        match self {
            Self::Test => suite::default(filter),
            Self::Workspace => {
                let other_steps =
                    [&[BROWSER, PAYMENTS, WORKLOADS, RUNBOOK, UI][..], &ALERTS, &OVERLOADS, &brokers::FILTERS].concat();
                suite::full(filter, &other_steps)
            }
            Self::Payments => payments(),
            Self::Workloads => check_some(&mut tests(&["--test", "engine", "--", WORKLOADS])?),
            Self::Simulation => simulation(),
            Self::Fmt => check(&mut cargo(&["fmt", "--all", "--check"]))?
                .and(cargo(&["fmt", "--check"]).args(brokers::SQS))?
                .and(cargo(&["fmt", "--check"]).args(dynamodb::MANIFEST))?
                .and(cargo(&["fmt", "--check"]).args(jobs::MANIFEST)),
            Self::Lua => check(&mut lua::lint()?),
            Self::Mixin => mixin::check(),
            Self::Features => published::check_features(),
            Self::Clippy => {
                let features = Features::get().all();
                check(&mut clippy(&["--workspace", "--features", &features]))?
                    .and(&mut clippy(&bench::PEER))?
                    .and(&mut clippy(&jobs::MANIFEST))
            }
            Self::Doc => {
                let features = Features::get().all();
                // With the examples, dependencies have the same features as for Clippy and are not rebuilt.
                let mut doc =
                    cargo(&["doc", "--workspace", "--no-deps", "--features", &features, "--lib", "--examples"]);
                check(doc.env("RUSTDOCFLAGS", "-D warnings").envs(UNOPTIMIZED_LIBRDKAFKA))
            }
            Self::Ui => check(&mut tests(&["--test", "ui"])?),
            Self::Servers => servers::check(),
            Self::Rollouts => rollouts(),
            Self::NativeTls => native_tls(),
            Self::SerdeJson => serde_json(),
            Self::Uncompressed => check_some(&mut tests(&["--test", "deploys", "--", "--ignored", "large::"])?),
            Self::Floats => floats(),
            Self::Alerts => alerts(),
            Self::Chaos => chaos::check_fixed_run(),
            Self::Brokers => brokers::rabbitmq_and_kafka(),
            Self::PlainCli => brokers::plain_cli(),
            Self::Sqs => brokers::sqs(),
            Self::Dynamodb => dynamodb::check(),
            Self::Jobs => jobs::check(),
            Self::Drills => drills(),
            Self::Recipes => recipes(),
            Self::Kafka => brokers::slow_kafka(),
            Self::Exits => brokers::exits(),
            Self::Lasting => brokers::lasting(),
            Self::Counts => count::limit::check(),
            Self::Semver => release::semver(),
            Self::Archives => published::check_archives(),
            Self::AllDocs => release::docs(),
            Self::Deny => release::deny(),
            Self::NextSolver => release::next_solver(),
            Self::Workflow => release::workflow(),
            Self::Install => release::install(),
            Self::Sqlite => published::sqlite::check(),
        }
    }
}

fn alerts() -> Result<Outcome, Error> {
    // Each alert has its own service. Unoptimized, these would leave Prometheus too little of two cores.
    let mut live = suite::with_all_programs()?;
    live.args(["--release", "--package", "demo", "--test", "dashboards", "--", "--test-threads=1"]);
    let live = check_some(live.args(ALERTS))?;
    if live != Outcome::Passed {
        return Ok(live);
    }
    // Without Chromium, its tests report themselves as skipped, or fail in CI.
    let _ = setup::chromium().inspect_err(|missing| eprintln!("xtask: {missing}"));
    let browser = check_some(&mut tests(&["--test", "dashboards", "--test", "monitoring", "--", BROWSER])?)?;
    if browser != Outcome::Passed {
        return Ok(browser);
    }
    check_some(&mut tests(&["--test", "monitoring", "--", "--ignored", "mixin::"])?)
}

/// Each rollout runs up to six servers, whose timeouts must not expire because of the others.
fn rollouts() -> Result<Outcome, Error> {
    check_some(&mut tests(&["--test", "store", "--", "--ignored", "--nocapture", "--test-threads=2", "rollouts::"])?)
}

/// This needs a build of its own, because redis-rs prefers rustls, which the full build enables.
fn native_tls() -> Result<Outcome, Error> {
    setup::clients()?;
    setup::openssl_headers()?;
    let features = "tls-native-tls,idem-rs/axum,idem-rs/compression,idem-rs/messagepack,idem-rs/redis-streams,\
        idem-rs/testing";
    let mut test = cargo(&["test", "--package", "idem-redis", "--features", features]);
    test.env("IDEM_REDIS_SERVER", setup::redis_server()?);
    check_some(test.args(["--test", "store", "--", "native_tls::"]))
}

fn serde_json() -> Result<Outcome, Error> {
    let codec = check(&mut tests(&["--features", SERDE_JSON, "--test", "codec"])?)?;
    if codec != Outcome::Passed {
        return Ok(codec);
    }
    check_some(&mut tests(&["--features", SERDE_JSON, "--test", "recipes", "--", "tool_call::"])?)
}

fn floats() -> Result<Outcome, Error> {
    check_some(&mut cargo(&[
        "test",
        "--release",
        "--package",
        "idem-core",
        "--test",
        "codec",
        "--",
        "--ignored",
        "floats::",
    ]))
}

fn payments() -> Result<Outcome, Error> {
    let sequences = check_some(&mut tests(&["--test", "checkout", "--test", "single_charge", "--", PAYMENTS])?)?;
    if sequences != Outcome::Passed {
        return Ok(sequences);
    }
    check_some(&mut tests(&["--test", "payment", "--", "--ignored"])?)
}

fn simulation() -> Result<Outcome, Error> {
    let seeds = check_some(seeds::optimized(&[WORKLOADS]).env("IDEM_WORKLOADS", RELEASE_SEEDS))?;
    if seeds != Outcome::Passed {
        return Ok(seeds);
    }
    // Unlike the optimized build, this one has overflow checks and debug assertions.
    check_some(tests(&["--test", "engine", "--"])?.args(OVERLOADS))
}

fn drills() -> Result<Outcome, Error> {
    let mut test = cargo(&["test", "--release", "--package", "example-tests"]);
    check_some(test.args(RECIPES).args(["--", "--ignored", SLOW_DRILLS]))
}

fn recipes() -> Result<Outcome, Error> {
    let slow = check_some(tests(&RECIPES)?.args(["--", "--ignored", "--skip", SLOW_DRILLS]))?;
    if slow != Outcome::Passed {
        return Ok(slow);
    }
    check_some(&mut tests(&["--test", "cli", "--", RUNBOOK])?)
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
}
