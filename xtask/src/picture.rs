//! `cargo xtask picture`: a screenshot of the page that `cargo xtask demo --serve -- --healthy` shows.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, ExitCode, Stdio};
use std::thread;
use std::time::Duration;

use test_support::chromium;

use crate::cargo::{cargo, status, workspace_root};
use crate::error::Error;
use crate::setup;

const PACKAGE: [&str; 2] = ["--package", "demo"];
const PICTURE: &str = "docs/dashboard.png";
const SIZE: &str = "--window-size=1280,1040";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// How long the demo runs before the screenshot
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    minutes: u64,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let redis = setup::redis_server()?;
    let prometheus = setup::prometheus()?;
    setup::chromium()?;
    if !status(cargo(&["build"]).args(PACKAGE))?.success() {
        return Ok(ExitCode::FAILURE);
    }
    let mut demo = cargo(&["run", "--quiet"]);
    demo.args(PACKAGE).args(["--", "serve", "--dashboard", "--healthy", "--while-stdin"]);
    demo.env("IDEM_REDIS_SERVER", redis).env("IDEM_PROMETHEUS", prometheus);
    let failed = |source| Error::Run { program: "the demo and its screenshot".into(), source };
    let mut demo = demo.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    let taken = screenshot(&mut demo, args.minutes);
    // This closes the demo's standard input, which stops it.
    demo.wait().and(taken).map_err(failed)?;
    eprintln!("xtask: {PICTURE} is new; look at it");
    Ok(ExitCode::SUCCESS)
}

fn screenshot(demo: &mut Child, minutes: u64) -> io::Result<()> {
    let output = BufReader::new(demo.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?);
    let line = output.lines().nth(1).transpose()?.unwrap_or_default();
    let url = line.strip_prefix("dashboard: ").ok_or_else(|| io::Error::other("the demo has no dashboard"))?;
    eprintln!("xtask: {minutes} minutes of load at {url}");
    thread::sleep(Duration::from_secs(minutes * 60));
    let file = format!("--screenshot={}", workspace_root().join(PICTURE).display());
    chromium::visit(url, &[SIZE, &file]).map(drop).map_err(io::Error::other)
}
