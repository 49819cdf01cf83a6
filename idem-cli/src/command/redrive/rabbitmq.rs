//! `idem redrive rabbitmq`

use super::{Options, Session};
use crate::error::Error;
use crate::output::Output;

/// Redrive a RabbitMQ queue
///
/// The default report gives only the number of dead letters, because AMQP cannot browse a queue. A redrive replaces the
/// dead letters that it skips with copies at the end of the queue, so --yes with --limit can change their order.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The queue that the consumers read, without `.dead`
    queue: String,
    /// An amqp or amqps URL
    ///
    /// To trust a private certificate authority on Linux, set `SSL_CERT_FILE`. Prefer the variable if the URL contains
    /// a password.
    #[arg(long, env = "IDEM_BROKER_URL", hide_env_values = true, value_name = "URL")]
    broker: String,
    /// Report the reasons and ages too, which replaces each dead letter with a copy
    ///
    /// This preserves their order, so --yes then moves the ones that were reported. It therefore copies the whole queue
    /// even with --limit. If you interrupt it, the order has changed, so repeat it before you pass --yes.
    #[arg(long, conflicts_with = "yes")]
    by_reason: bool,
    #[command(flatten)]
    pub(super) options: Options,
}

impl Args {
    pub(super) fn target(&self) -> String {
        format!("cannot redrive {:?}", self.queue)
    }
}

#[cfg(not(feature = "rabbitmq"))]
#[expect(clippy::unused_async, reason = "matches the function that the feature enables")]
pub(super) async fn run(_: &Args, _: &Session<'_>, _: &mut Output) -> Result<(), Error> {
    Err(super::missing_feature("rabbitmq"))
}

#[cfg(feature = "rabbitmq")]
pub(super) async fn run(args: &Args, session: &Session<'_>, out: &mut Output) -> Result<(), Error> {
    use std::sync::Arc;

    use idem::queue::{QueueError, RabbitMq};
    use lapin::{Connection, ConnectionProperties};

    use super::{broker_url, report};
    use crate::error::Exit;

    let uri =
        broker_url(&args.broker, "amqp")?.parse().map_err(|_| Exit::Usage.because("--broker: invalid AMQP URL"))?;
    let connecting =
        async { Connection::connect_uri(uri, ConnectionProperties::default()).await.map_err(QueueError::client) };
    let connection = Arc::new(session.request(Box::pin(connecting)).await?);
    let redriving = async {
        let source = session.request(Box::pin(RabbitMq::existing(Arc::clone(&connection), &args.queue))).await?;
        if args.options.yes || args.by_reason {
            return session.redrive(async |redrive| source.redrive_with(redrive).await, out).await;
        }
        // This validates the options, and receives nothing.
        session.request(source.redrive_with(args.options.redrive().limit(0))).await?;
        let total = session.request(source.count_dead_letters()).await?;
        if out.is_json {
            out.json(&report::Json::total_only(total))?;
        } else {
            out.line(format_args!("{} in total.", report::dead_letters(total)))?;
        }
        out.flush()?;
        if total > 0 {
            out.remark("Nothing was moved or selected. Pass --by-reason to see what --yes would move.");
        }
        Ok(())
    };
    let result = Box::pin(redriving).await;
    // The broker logs a warning about a connection that ends without this.
    _ = tokio::time::timeout(std::time::Duration::from_secs(1), connection.close(200, "OK".into())).await;
    result
}
