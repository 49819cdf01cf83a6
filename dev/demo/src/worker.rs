//! A worker process. It is set up like any service that uses idem, but reads from standard input instead of a queue.

use std::env;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use deadpool_redis::{Config, Runtime};
use idem::{Engine, ErrorKind, Policy, RedisStore};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::Notify;

use crate::charge::{ChargeError, charge, charge_once};
use crate::error::Error;
use crate::gateway::{Gateway, GatewayError};
use crate::ledger::Ledger;
use crate::wire::{Answer, Delivery, Report, Request, send_report};

/// The environment variable that holds the Redis URL. The URL may contain a password, so it is not passed as an
/// argument, which every user of the machine could read.
pub(crate) const URL_VARIABLE: &str = "REDIS_URL";
/// The retention is long enough for a demo, and short enough that the records of a killed demo soon expire from a
/// shared server.
const RETENTION: Duration = Duration::from_mins(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The prefix of all Redis keys
    #[arg(long)]
    prefix: String,
    /// Accept a server without an AOF
    #[arg(long)]
    allow_data_loss: bool,
    /// The file that charges are written to
    #[arg(long)]
    ledger: PathBuf,
    /// The lease, after which a worker that has not renewed it counts as crashed
    #[arg(long)]
    lease_ms: u64,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(args: &Args) -> Result<(), Error> {
    let metrics = PrometheusBuilder::new().install_recorder().map_err(Error::setup)?;
    idem::install(engine(args)?).map_err(Error::setup)?;
    let ledger = Ledger::open(&args.ledger)?;
    let resume = Arc::new(Notify::new());
    send_report(&Report::Ready);

    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str(&line)? {
            Request::Deliver(Delivery { order, faults, at_most_once }) => {
                let on_reach = |point| send_report(&Report::from(point));
                let gateway = Gateway { ledger: ledger.clone(), faults, resume: Arc::clone(&resume), on_reach };
                // Spawn the charge, so that this loop can still receive the request to resume it.
                tokio::spawn(async move {
                    let answer =
                        if at_most_once { charge_once(&gateway, &order).await } else { charge(&gateway, &order).await };
                    send_report(&Report::Answer(answer.map_or_else(|error| refused(&error), success_response)));
                });
            }
            Request::Resume => resume.notify_one(),
        }
    }
    // The broker has finished with this worker, or has exited. A charge that is still running is aborted as if by a
    // crash, which is always safe.
    send_report(&Report::Metrics(metrics.render()));
    Ok(())
}

fn engine(args: &Args) -> Result<Engine, Error> {
    let url = env::var(URL_VARIABLE).map_err(Error::setup)?;
    let pool = Config::from_url(url).create_pool(Some(Runtime::Tokio1)).map_err(Error::setup)?;
    let builder = RedisStore::builder(pool).prefix(&args.prefix);
    let builder = if args.allow_data_loss { builder.allow_data_loss() } else { builder };
    let store = builder.build().map_err(Error::setup)?;
    let policy = Policy::new().lease(Duration::from_millis(args.lease_ms)).retention(RETENTION);
    Engine::builder(store).policy(policy).build().map_err(Error::setup)
}

pub(crate) fn success_response(outcome: idem::Outcome<crate::charge::Receipt>) -> Answer {
    let attempt = outcome.attempt();
    let is_replayed = outcome.is_replayed();
    let receipt = outcome.into_inner();
    if is_replayed { Answer::Replayed { receipt, attempt } } else { Answer::Executed { receipt, attempt } }
}

fn refused(error: &ChargeError) -> Answer {
    match error {
        ChargeError::Gateway(GatewayError::Declined) => Answer::Declined,
        ChargeError::Gateway(error) => Answer::Failed { error: error.to_string(), retryable: true },
        ChargeError::Idem(error) => refused_by_idem(error),
    }
}

/// Converts an idem error to a response. An HTTP service would respond with `error.status()`.
pub(crate) fn refused_by_idem(error: &idem::Error) -> Answer {
    match (error.kind(), error.retry_after()) {
        (ErrorKind::InFlight, Some(retry_after)) => {
            Answer::Conflict { retry_after_ms: u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX) }
        }
        (ErrorKind::Mismatch, _) => Answer::Mismatch,
        (ErrorKind::UnknownOutcome, _) => Answer::Blocked,
        _ => Answer::Failed { error: error.to_string(), retryable: error.is_retryable() },
    }
}
