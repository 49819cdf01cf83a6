//! `cargo xtask demo`: the package `demo` on a real Redis.

use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use crate::cargo::{cargo, status};
use crate::error::Error;
use crate::{setup, suite};

const PACKAGE: [&str; 2] = ["--package", "demo"];

#[derive(clap::Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
#[command(after_help = "Uses the Redis at REDIS_URL if that is set, else private servers of its own.")]
pub(crate) struct Args {
    /// Print one JSON object to standard output, and nothing else there
    #[arg(long)]
    json: bool,
    /// Show every metric of the workers, not only what they counted
    #[arg(long, conflicts_with = "serve")]
    metrics: bool,
    /// Keep a steady load instead, and serve its metrics and a live dashboard until stopped; see `-- --help`
    #[arg(long, conflicts_with = "json")]
    serve: bool,
    /// Run the program that `cargo xtask ci` has built, instead of building a smaller one
    #[arg(long)]
    all_features: bool,
    /// What to serve, and where: `-- --port 9000 --healthy`
    #[arg(last = true, requires = "serve")]
    how: Vec<String>,
}

/// Comes back only on failure: the demo takes the place of this process, so its exit status is ours and a signal meant
/// for us reaches it.
pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    // To serve, it always has a server of its own: it restarts it.
    let needs_none = setup::is_set("REDIS_URL") && !args.serve;
    let server = if needs_none { None } else { Some(setup::redis_server()?) };
    let mut demo = if args.all_features {
        suite::program("demo", "demo")?
    } else {
        // First and by itself, so that a long first build shows its progress while the demo's own run stays quiet.
        if !status(cargo(&["build"]).args(PACKAGE))?.success() {
            return Ok(ExitCode::FAILURE);
        }
        let mut demo = cargo(&["run", "--quiet"]);
        demo.args(PACKAGE).arg("--");
        demo
    };
    for (flag, is_set) in [("--json", args.json), ("--metrics", args.metrics), ("serve", args.serve)] {
        if is_set {
            demo.arg(flag);
        }
    }
    if let Some(server) = server {
        demo.env("IDEM_REDIS_SERVER", server);
    }
    if args.serve {
        demo.arg("--dashboard").args(&args.how);
        // Without Prometheus, the demo says so and serves only its metrics.
        match setup::prometheus() {
            Ok(prometheus) => drop(demo.env("IDEM_PROMETHEUS", prometheus)),
            Err(missing) => eprintln!("xtask: {missing}"),
        }
    } else {
        match setup::postgres() {
            Ok(postgres) => drop(demo.env("IDEM_POSTGRES", postgres)),
            Err(missing) => eprintln!("xtask: SKIPPED the payments in Postgres: {missing}"),
        }
    }
    Err(Error::Run { source: demo.exec(), program: "the demo".into() })
}
