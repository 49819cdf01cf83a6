//! `idem redrive kafka`

#[cfg(feature = "kafka")]
mod client;
#[cfg(feature = "kafka")]
mod properties;

use std::path::PathBuf;

use super::{Options, Session};
use crate::error::Error;
use crate::output::Output;

/// Redrive a consumer group of a Kafka topic
///
/// The user must be allowed to read and write the dead-letter topic, to read the group `<GROUP>.redrive`, and to write
/// the topic. `DescribeConfigs` on the topic lets the command check that it is not compacted.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The topic that the consumers read
    topic: String,
    /// The consumer group, unless --config sets `group.id`
    #[arg(long)]
    group: Option<String>,
    /// The bootstrap servers, unless --config sets them
    #[arg(long, value_name = "HOST:PORT")]
    broker: Option<String>,
    /// A file of librdkafka properties, with one `name=value` per line
    ///
    /// Java's names for credentials differ: use `sasl.username`, `sasl.password` and `ssl.ca.location` instead of
    /// `sasl.jaas.config` and a trust store. Kerberos and OIDC are not supported.
    ///
    /// Settings that don't apply to a redrive, such as `enable.auto.commit` and deserializers, are ignored with a note.
    #[arg(long, env = "IDEM_KAFKA_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The dead-letter topic, if it is not `<TOPIC>.dead`
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<String>,
    /// The topic that the consumers name in `Kafka::redrive_topic`
    ///
    /// Deploy them with it first, because nothing else reads the copies. A dead letter whose consumer had a redrive
    /// topic always returns to that one, so the command stops if you name another or none.
    #[arg(long, value_name = "TOPIC")]
    redrive_topic: Option<String>,
    /// Continue if the group seems not to exist, a dead letter returns to another topic, or compaction cannot be
    /// checked
    ///
    /// On a compacted topic, a copy replaces the newer records of its key for every reader. A topic that is known to be
    /// compacted is always refused.
    #[arg(long)]
    ignore_warnings: bool,
    #[command(flatten)]
    pub(super) options: Options,
}

impl Args {
    pub(super) fn target(&self) -> String {
        format!("cannot redrive {:?}", self.topic)
    }
}

#[cfg(not(feature = "kafka"))]
#[expect(clippy::unused_async, reason = "matches the function that the feature enables")]
pub(super) async fn run(_: &Args, _: &Session<'_>, _: &mut Output) -> Result<(), Error> {
    Err(super::missing_feature("kafka"))
}

#[cfg(feature = "kafka")]
pub(super) async fn run(args: &Args, session: &Session<'_>, out: &mut Output) -> Result<(), Error> {
    // This disables OpenSSL's clean-up at exit, which crashes a librdkafka thread that is still connecting.
    openssl_sys::init();
    let last_error = client::LastError::default();
    let mut config = client::config(args.config.as_deref(), args.broker.as_deref(), args.group.as_deref())?;
    let unused = properties::remove_unused(&mut config);
    if !unused.is_empty() {
        out.remark(&format!("Ignoring the settings that do not apply to a redrive: {}.", unused.join(", ")));
    }
    let mut source = idem::queue::Kafka::with_context(&config, &args.topic, last_error.clone())
        .map_err(|error| crate::error::Exit::Usage.because(session.describe(error).message))?;
    if let Some(topic) = &args.dead_letter_topic {
        source = source.dead_letter_topic(topic);
    }
    if let Some(topic) = &args.redrive_topic {
        source = source.redrive_topic(topic);
    }
    let run = async |redrive: idem::queue::Redrive| {
        source.redrive_with(redrive.assume_not_compacted(args.ignore_warnings)).await
    };
    // A dry run finds the mistakes that would not fail a real one.
    let preview = session.watch(false, run, out).await.map_err(|error| last_error.explain(error))?;
    if !args.options.yes {
        session.print(&preview, out)?;
    }
    if !args.ignore_warnings && !preview.warnings.is_empty() {
        return Err(session.fail(&format!("{} (see --help)", preview.warnings.join("; "))));
    }
    out.warn(&preview.warnings);
    if args.options.yes { session.redrive(run, out).await.map_err(|error| last_error.explain(error)) } else { Ok(()) }
}
