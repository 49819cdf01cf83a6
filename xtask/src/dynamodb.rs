//! The DynamoDB example, whose package is outside the workspace.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, io};

use test_support::find_program;

use crate::cargo::{Outcome, cargo, check_some, clippy, prepare};
use crate::conda;
use crate::error::Error;
use crate::tools::install_once;

pub(crate) const MANIFEST: [&str; 2] = ["--manifest-path", "examples/dynamodb/Cargo.toml"];

const DYNALITE_VERSION: &str = "4.0.0";
/// Debian has an older Node.js.
const MIN_NODE: u32 = 26;

/// Runs the example's tests, each of which starts its own dynalite, and lints it.
pub(crate) fn check() -> Result<Outcome, Error> {
    let node = node()?;
    let mut test = cargo(&["test"]);
    test.args(MANIFEST).env("IDEM_DYNALITE", dynalite(&node)?).env("IDEM_NODE", node);
    check_some(&mut test)?.and(&mut clippy(&MANIFEST))
}

/// Returns the installed Node.js if it is recent enough and has npm, and otherwise installs one from conda-forge.
fn node() -> Result<PathBuf, Error> {
    match find_program("node").filter(|node| is_recent(node) && node.with_file_name("npm").exists()) {
        Some(node) => Ok(node),
        None => Ok(conda::prefix("nodejs=26")?.join("bin/node")),
    }
}

fn is_recent(node: &Path) -> bool {
    let script = format!("process.exit(parseInt(process.versions.node) >= {MIN_NODE} ? 0 : 1)");
    Command::new(node).args(["-e", &script]).status().is_ok_and(|status| status.success())
}

/// Returns the directory of dynalite's package, and installs it if needed.
fn dynalite(node: &Path) -> Result<PathBuf, Error> {
    let failed = |source| Error::Run { program: "npm".into(), source };
    let prefix = install_once(&format!("dynalite-{DYNALITE_VERSION}"), |prefix| {
        eprintln!("xtask: installing dynalite with npm into {}", prefix.display());
        // npm looks for `node` on the `PATH`.
        let inherited = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(node.parent().map(Path::to_owned).into_iter().chain(env::split_paths(&inherited)));
        let mut install = Command::new(node.with_file_name("npm"));
        install.env("PATH", path.map_err(io::Error::other).map_err(failed)?).stdin(Stdio::null());
        install.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix"]).arg(prefix);
        prepare(install.arg(format!("dynalite@{DYNALITE_VERSION}")))
    })?;
    Ok(prefix.join("node_modules/dynalite"))
}
