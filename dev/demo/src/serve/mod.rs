//! Runs the service under a steady load, and serves its metrics until it is stopped.
//!
//! | File | Contents |
//! |---|---|
//! | `service.rs` | the annotated functions, each with a different policy |
//! | `shop.rs` | their infrastructure: a private Redis behind a proxy, an engine, and methods that alter records |
//! | `load.rs` | simulated customer traffic |
//! | `charges.rs` | quick, slow and declined charges |
//! | `incidents.rs` | the default mix of occasional faults |
//! | `cause.rs`, `crash.rs`, `outage.rs`, `queue.rs` | the faults that trigger each alert in `dashboards/` |
//! | `http.rs` | `/metrics` |
//! | `dashboard.rs` | a Prometheus with the shipped rules, and the live page |

mod cause;
mod charges;
mod crash;
mod dashboard;
mod http;
mod incidents;
mod load;
mod outage;
mod queue;
mod service;
mod shop;

use std::io::Read;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::runtime::{self, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::Error;
use cause::Cause;
use load::Load;
use shop::Shop;
use test_support::Out;

/// A scan costs more than the load itself, and the alert tests run dozens of demos at once.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Serve /metrics on this port of 127.0.0.1; 0 picks a free port
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Also start Prometheus, and print the URL of a live dashboard; `cargo xtask demo --serve` sets this
    #[arg(long, overrides_with = "dashboard")]
    dashboard: bool,
    /// Orders per second
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rate: u32,
    /// Generate only normal traffic that triggers no alert
    #[arg(long, conflicts_with = "provoke")]
    healthy: bool,
    /// Add the cause of this alert to normal traffic; can be repeated
    #[arg(long, value_enum, value_name = "CAUSE")]
    provoke: Vec<Cause>,
    /// Seconds of normal traffic before `duplicates_dropped` begins
    #[arg(long, default_value_t = 900, value_name = "SECONDS", requires = "provoke")]
    warm_up: u32,
    /// Exit when standard input is closed, for use as a child process
    #[arg(long, hide = true)]
    while_stdin: bool,
}

/// Runs the service until it is stopped.
pub(crate) fn run(args: &Args, out: Out) -> Result<(), Error> {
    let metrics = record()?;
    // Like the exporter's listener, this has its own thread, so that metrics can be scraped while the runtime is
    // blocked.
    let address = http::serve(args.port, metrics)?;
    out.line(format_args!("metrics: http://{address}/metrics"));
    runtime(&args.provoke)?.block_on(async {
        let stopped = stopped(args.while_stdin)?;
        let _prometheus = args.dashboard.then(|| dashboard::start(address, out));
        let shop = Arc::new(Shop::open()?);
        let _sampler = shop.engine.sample(SAMPLE_INTERVAL);
        let ends = [(Cause::DuplicatesZero, 0), (Cause::DuplicatesDropped, args.warm_up)];
        let end = ends.into_iter().find(|(cause, _)| args.provoke.contains(cause));
        let duplicates_until = end.map(|(_, seconds)| Instant::now() + Duration::from_secs(seconds.into()));
        Load { rate: args.rate, duplicates_until }.start(&shop);
        if args.provoke.is_empty() && !args.healthy {
            incidents::start(&shop);
        }
        for cause in &args.provoke {
            cause.start(&shop, Duration::ZERO);
        }
        stopped.await;
        Ok(())
    })
}

fn record() -> Result<PrometheusHandle, Error> {
    let mut exporter = PrometheusBuilder::new();
    for (name, buckets) in idem::metrics::buckets() {
        exporter = exporter.set_buckets_for_metric(Matcher::Full(name.into()), buckets).map_err(Error::setup)?;
    }
    exporter.install_recorder().map_err(Error::setup)
}

/// Builds the runtime, which is single-threaded only for `RenewerLag`. On a multi-thread runtime, a dedicated thread
/// renews the leases, so the service's own bodies cannot delay a renewal.
fn runtime(causes: &[Cause]) -> Result<Runtime, Error> {
    let runtime = if causes.contains(&Cause::RenewerLag) {
        runtime::Builder::new_current_thread().enable_all().build()
    } else {
        runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
    };
    Ok(runtime?)
}

/// Returns a future that waits for Ctrl-C, `SIGTERM`, or the end of standard input. Signals are caught from now on, so
/// that one during startup also stops the servers in order.
fn stopped(while_stdin: bool) -> Result<impl Future<Output = ()>, Error> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (ended, end) = oneshot::channel();
    if while_stdin {
        thread::spawn(move || {
            let _ = std::io::stdin().lock().read_to_end(&mut Vec::new());
            let _ = ended.send(());
        });
    }
    Ok(async move {
        tokio::select! {
            _ = end, if while_stdin => {}
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}
