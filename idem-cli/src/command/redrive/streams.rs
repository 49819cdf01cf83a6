//! `idem redrive redis`

use idem::RedisStore;
use idem::queue::{QueueError, RedisStreams};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, RedisError};

use super::{Options, Session, broker_url};
use crate::backend::redis_warnings;
use crate::error::{Error, Exit};
use crate::output::Output;

/// Redrive a consumer group of a Redis stream
#[derive(clap::Args)]
pub(super) struct Args {
    /// The stream that the consumers read
    stream: String,
    /// The consumer group
    #[arg(long)]
    group: String,
    /// A redis or rediss URL
    ///
    /// For a cluster, name any node. With Sentinel, name the current primary. To trust a private certificate authority,
    /// set `SSL_CERT_FILE`. Prefer the variable if the URL contains a password.
    #[arg(long, env = "IDEM_BROKER_URL", hide_env_values = true, value_name = "URL")]
    broker: String,
    #[command(flatten)]
    pub(super) options: Options,
}

impl Args {
    pub(super) fn target(&self) -> String {
        format!("cannot redrive the group {:?} of {:?}", self.group, self.stream)
    }
}

pub(super) async fn run(args: &Args, session: &Session<'_>, out: &mut Output) -> Result<(), Error> {
    let url = broker_url(&args.broker, "redis")?;
    // A store explains the mistakes in a URL without quoting it, and without connecting.
    let store = RedisStore::from_url(url).map_err(|error| Error::usage("--broker", error))?;
    out.warn(&redis_warnings(&store, [url]));
    let info: ConnectionInfo = url.parse().map_err(|_| Exit::Usage.because("--broker: invalid Redis URL"))?;
    let opening = async {
        match open(info.clone(), args).await {
            // All of a group's keys are in one slot, so one node of a cluster serves the whole redrive.
            Err(error) => open(redirect(&error, info).ok_or(error)?, args).await,
            opened => opened,
        }
    };
    let source = session.request(Box::pin(opening)).await?;
    session.redrive(async |redrive| source.redrive_with(redrive).await, out).await
}

async fn open(info: ConnectionInfo, args: &Args) -> Result<RedisStreams<MultiplexedConnection>, QueueError> {
    // The session applies --timeout.
    let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let client = Client::open(info).map_err(QueueError::client)?;
    let connection = client.get_multiplexed_async_connection_with_config(&config).await.map_err(QueueError::client)?;
    RedisStreams::existing(connection, &args.stream, &args.group).await
}

/// Returns the node that a `MOVED` error names.
fn redirect(error: &QueueError, info: ConnectionInfo) -> Option<ConnectionInfo> {
    let QueueError::Client(error) = error else { return None };
    let (new_host, new_port) = error.downcast_ref::<RedisError>()?.redirect_node()?.0.rsplit_once(':')?;
    let mut address = info.addr().clone();
    let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) = &mut address else {
        return None;
    };
    // An empty host means the same one.
    if !new_host.is_empty() {
        new_host.clone_into(host);
    }
    *port = new_port.parse().ok()?;
    Some(info.set_addr(address))
}
