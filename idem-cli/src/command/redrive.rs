//! `idem redrive`

mod kafka;
mod rabbitmq;
mod report;
mod session;
mod streams;

use std::time::Duration;

use clap::Args as _;
use idem::queue::Redrive;

use crate::backend::{self, Connection};
use crate::error::{Error, Exit};
use crate::output::Output;
use session::Session;

const AFTER_HELP: &str = "Examples:
  idem redrive redis payments --group billing --broker redis://redis.internal:6379
  idem redrive rabbitmq payments --broker amqp://rabbit.internal:5672/%2f --reason unparsable --yes
  idem redrive kafka payments --group billing --config client.properties --newer-than 2h --yes";

/// Report a queue's dead letters, and return them to its consumers
///
/// Without --yes, this only reports. Fix the cause first, or the messages are dead-lettered again. Run one redrive at a
/// time for each group.
///
/// Ctrl-C stops after the messages that are being moved, and repeating the command continues from there. If the process
/// is killed or fails, it can duplicate those messages, but cannot lose them.
///
/// This command connects to the broker and not to the store, so it takes none of the store's options except --timeout.
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    broker: Broker,
}

#[derive(clap::Subcommand)]
enum Broker {
    Redis(streams::Args),
    Rabbitmq(rabbitmq::Args),
    Kafka(kafka::Args),
}

/// The options that all brokers share.
#[derive(clap::Args)]
struct Options {
    /// Select these reasons, separated by commas [default: `unparsable,permanent,max_failures,crashed,invalid_key`]
    ///
    /// The other reasons show that the key has a record. Select `unknown_outcome` or `exhausted` only after
    /// `idem resolve`. A dead letter that idem did not write has the reason `other`.
    #[arg(long, value_name = "REASONS", value_delimiter = ',')]
    reason: Vec<String>,
    /// Select the messages that first failed less than this long ago, or `any`
    ///
    /// Keep this well below the retention. Once the records of a message have expired, its completed steps run again,
    /// or are blocked if they must not repeat.
    #[arg(long, default_value = "12h", value_name = "DURATION", value_parser = parse_age)]
    newer_than: Duration,
    /// Stop after selecting this many
    #[arg(long, value_name = "COUNT", value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    limit: Option<usize>,
    /// Move the selected messages
    #[arg(long, short)]
    yes: bool,
}

impl Options {
    fn redrive(&self) -> Redrive {
        let redrive = Redrive::new().newer_than(self.newer_than).limit(self.limit.unwrap_or(usize::MAX));
        if self.reason.is_empty() { redrive } else { redrive.reasons(&self.reason) }.dry_run(!self.yes)
    }
}

fn parse_age(text: &str) -> Result<Duration, humantime::DurationError> {
    if text == "any" { Ok(Duration::MAX) } else { humantime::parse_duration(text) }
}

pub(crate) async fn run(args: &Args, timeout: Duration, out: &mut Output) -> Result<(), Error> {
    reject_store_options()?;
    let session = |options, target| Session::new(options, target, timeout);
    match &args.broker {
        Broker::Redis(args) => streams::run(args, &session(&args.options, args.target())?, out).await,
        Broker::Rabbitmq(args) => rabbitmq::run(args, &session(&args.options, args.target())?, out).await,
        Broker::Kafka(args) => kafka::run(args, &session(&args.options, args.target())?, out).await,
    }
}

/// Their environment variables are ignored instead, because an operator's shell sets them for the other commands.
fn reject_store_options() -> Result<(), Error> {
    let options = Connection::augment_args(clap::Command::new("store"));
    let is_given = |name: &&str| {
        std::env::args_os().any(|arg| arg.to_string_lossy().split('=').next() == Some(&format!("--{name}")))
    };
    match options.get_arguments().filter_map(clap::Arg::get_long).filter(|name| *name != "timeout").find(is_given) {
        Some(name) => Err(Exit::Usage.because(format!("--{name} describes the store; name the broker with --broker"))),
        None => Ok(()),
    }
}

/// Checks the URL of a broker. The clients' own errors may quote it.
fn broker_url<'a>(url: &'a str, scheme: &str) -> Result<&'a str, Error> {
    let url = url.trim();
    let host = url.strip_prefix(scheme).and_then(|rest| rest.trim_start_matches('s').strip_prefix("://"));
    // lapin connects to localhost if the URL has no host.
    if host.is_none_or(|host| host.is_empty() || host.starts_with(['/', '?'])) {
        return Err(Exit::Usage
            .because(format!("--broker: expected a URL such as {scheme}://HOST or {scheme}s://HOST, without quotes")));
    }
    backend::check_url("--broker", url).map(|()| url)
}

#[cfg(not(all(feature = "kafka", feature = "rabbitmq")))]
fn missing_feature(name: &str) -> Error {
    Exit::Usage
        .because(format!("this build lacks {name}: run `cargo install --locked --path idem-cli --features {name}`"))
}
