//! The tests that need a message broker.

use std::process::Command;

use crate::cargo::{Outcome, cargo, check, check_some, clippy, prepare};
use crate::error::Error;
use crate::features::Features;
use crate::tools::install_once;
use crate::{conda, kafka, suite};

pub(crate) const SQS: [&str; 2] = ["--manifest-path", "examples/sqs/Cargo.toml"];
/// Parts of the names of the tests that need a broker.
pub(crate) const FILTERS: [&str; 3] = ["kafka", "rabbitmq", "each_payment_is_booked_once"];
/// Part of the names of the slow tests whose messages end the worker's process.
const EXITS: &str = "::exits::";
const RABBITMQ: &str = "rabbitmq-server=4.2";

pub(crate) fn rabbitmq_and_kafka() -> Result<Outcome, Error> {
    Features::get().require_brokers()?;
    let rabbitmq = conda::prefix(RABBITMQ)?;
    let kafka = kafka::jars()?;
    check_some(suite::named(&FILTERS)?.env("IDEM_RABBITMQ", rabbitmq).env("IDEM_KAFKA", kafka))
}

pub(crate) fn slow_kafka() -> Result<Outcome, Error> {
    Features::get().require_brokers()?;
    let kafka = kafka::jars()?;
    let mut test = suite::tests(&["--test", "queue", "--", "--ignored", "kafka::", "--skip", EXITS])?;
    check_some(test.env("IDEM_KAFKA", kafka))
}

pub(crate) fn exits() -> Result<Outcome, Error> {
    check_some(&mut queue_tests(&["--ignored", EXITS, "rabbitmq::"])?)
}

pub(crate) fn lasting() -> Result<Outcome, Error> {
    let rows = |filters: &[&str]| -> Result<Command, Error> {
        // These tests mostly wait for the end of their fault, so more of them run concurrently.
        let mut test = queue_tests(&["--include-ignored", "--test-threads=15"])?;
        test.args(filters).env("IDEM_FAULT_SECONDS", "120");
        Ok(test)
    };
    // Each Kafka row starts a broker, which would starve the other rows of CPU time.
    let others = check_some(&mut rows(&["lasting::", "outbox::pool::", "--skip", "lasting::kafka"])?)?;
    if others != Outcome::Passed {
        return Ok(others);
    }
    check_some(&mut rows(&["lasting::kafka"])?)
}

/// Returns the tests of idem-queue that `args` select, with both brokers.
fn queue_tests(args: &[&str]) -> Result<Command, Error> {
    Features::get().require_brokers()?;
    let rabbitmq = conda::prefix(RABBITMQ)?;
    let kafka = kafka::jars()?;
    let mut test = suite::tests(&["--test", "queue", "--"])?;
    test.args(args).env("IDEM_RABBITMQ", rabbitmq).env("IDEM_KAFKA", kafka);
    Ok(test)
}

/// Checks the CLI without its broker features, where it must say how to get them.
pub(crate) fn plain_cli() -> Result<Outcome, Error> {
    let features = Features::get().with_plain_cli();
    let mut test = suite::tests_with(&features, &["--test", "cli", "--", "redrive::invalid_arguments"])?;
    check_some(&mut test)?.and(&mut clippy(&["--workspace", "--features", &features]))
}

pub(crate) fn sqs() -> Result<Outcome, Error> {
    let venv = install_once("moto", |venv| {
        eprintln!("xtask: installing moto with pip into {}", venv.display());
        prepare(Command::new("python3").args(["-m", "venv"]).arg(venv))?;
        prepare(Command::new(venv.join("bin/pip")).args(["install", "-q", "moto[sqs]==5.*", "flask", "flask-cors"]))
    })?;
    let server = venv.join("bin/moto_server");
    check(cargo(&["test", "--test", "moto"]).args(SQS).env("IDEM_MOTO", server))?.and(&mut clippy(&SQS))
}
