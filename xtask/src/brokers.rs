//! The queue adapters and CLI features whose clients are too heavy for the default test build.

use std::process::Command;

use crate::cargo::{Outcome, cargo, check, clippy, prepare, workspace_root};
use crate::error::Error;
use crate::suite::with_servers;
use crate::{conda, kafka, setup};

/// One build for both packages, so that librdkafka is compiled once.
const PACKAGES: [&str; 4] =
    ["--package=idem-queue", "--package=idem-cli", "--all-features", "--features=test-support/openssl"];
pub(crate) const SQS: [&str; 2] = ["--manifest-path", "examples/sqs/Cargo.toml"];
/// Replaces librdkafka's `-g -O2`. Only make reads this, whereas `CFLAGS` would also rebuild blake3, and with it every
/// crate of idem.
const UNOPTIMIZED_LIBRDKAFKA: [(&str, &str); 1] = [("GNUMAKEFLAGS", r"CPPFLAGS=-fPIC\ -I.")];
/// Parts of the names of the tests that need a broker's client. The other steps run the rest.
const FILTERS: [&str; 4] = ["kafka", "rabbitmq", "payments::", "redrive::invalid_arguments"];

pub(crate) fn rabbitmq_and_kafka() -> Result<Outcome, Error> {
    let rabbitmq = conda::prefix("rabbitmq-server=4.2")?;
    let mut tests = queue_tests()?;
    tests.env("IDEM_RABBITMQ", rabbitmq).arg("--").args(FILTERS);
    check(&mut tests)?.and(clippy(&[&PACKAGES[..], &["--package", "bench"]].concat()).envs(UNOPTIMIZED_LIBRDKAFKA))
}

pub(crate) fn slow_kafka() -> Result<Outcome, Error> {
    check(queue_tests()?.args(["--test", "queue", "--", "--ignored", "kafka::"]))
}

fn queue_tests() -> Result<Command, Error> {
    setup::build_tools()?;
    setup::openssl_headers()?;
    let mut command = with_servers(&["test"])?;
    command.args(PACKAGES).env("IDEM_KAFKA", kafka::jars()?).envs(UNOPTIMIZED_LIBRDKAFKA);
    Ok(command)
}

pub(crate) fn sqs() -> Result<Outcome, Error> {
    let venv = workspace_root().join("target/tools/moto");
    let moto = venv.join("bin/moto_server");
    if !moto.exists() {
        eprintln!("xtask: installing moto with pip into {}", venv.display());
        prepare(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;
        prepare(Command::new(venv.join("bin/pip")).args(["install", "-q", "moto[sqs]==5.*", "flask", "flask-cors"]))?;
    }
    check(cargo(&["test", "--test", "moto"]).args(SQS).env("IDEM_MOTO", moto))?.and(&mut clippy(&SQS))
}
