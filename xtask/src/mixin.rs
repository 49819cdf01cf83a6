//! `cargo xtask mixin`: generates the rules, the alerts and the dashboard from `dashboards/mixin`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::cargo::{self, Outcome, prepare, status, workspace_root};
use crate::error::Error;
use crate::setup;
use crate::tools::install_once;

/// The version of go-jsonnet, whose wheel installs in seconds and needs no Go toolchain.
const VERSION: &str = "0.22.0";
const FILES: [&str; 3] = ["prometheus/rules.yml", "prometheus/alerts.yml", "grafana.json"];

#[derive(Default, clap::Args)]
pub(crate) struct Args {
    /// Add the labels of a setup: istio, otlp, ecs or fly; may be given several times
    #[arg(long, value_name = "NAME", requires = "out")]
    preset: Vec<String>,
    /// A Jsonnet object that overrides settings of dashboards/mixin/config.libsonnet
    #[arg(long, value_name = "FILE", requires = "out")]
    config: Option<PathBuf>,
    /// Write the files to this directory instead of dashboards
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let out = args.out.clone().unwrap_or_else(shipped);
    if !status(&mut generator(args, &out)?)?.success() {
        return Ok(ExitCode::FAILURE);
    }
    for file in FILES {
        println!("{}", out.join(file).display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Checks that the shipped files are what the mixin generates by default.
pub(crate) fn check() -> Result<Outcome, Error> {
    let out = tempfile::tempdir().map_err(|source| Error::Run { program: "go-jsonnet".into(), source })?;
    Ok(match cargo::check(&mut generator(&Args::default(), out.path())?)? {
        Outcome::Passed => compare(out.path(), &shipped()),
        failed => failed,
    })
}

fn compare(generated: &Path, shipped: &Path) -> Outcome {
    let is_current = |file| match (fs::read(generated.join(file)), fs::read(shipped.join(file))) {
        (Ok(generated), Ok(shipped)) => generated == shipped,
        _ => false,
    };
    match FILES.into_iter().find(|file| !is_current(*file)) {
        Some(file) => Outcome::Failed(format!("dashboards/{file} differs from the mixin: run `cargo xtask mixin`")),
        None => Outcome::Passed,
    }
}

fn shipped() -> PathBuf {
    workspace_root().join("dashboards")
}

fn generator(args: &Args, out: &Path) -> Result<Command, Error> {
    let mut command = Command::new(python_with_jsonnet()?);
    command.arg(workspace_root().join("xtask/src/mixin.py")).arg(shipped().join("mixin/files.jsonnet"));
    command.arg(out).arg(args.config.clone().unwrap_or_default()).args(&args.preset);
    Ok(command)
}

fn python_with_jsonnet() -> Result<PathBuf, Error> {
    const PYTHON: &str = "bin/python";
    let venv = install_once(&format!("gojsonnet-{VERSION}"), |venv| {
        eprintln!("xtask: installing gojsonnet with pip into {}", venv.display());
        prepare(Command::new(setup::python()?).args(["-m", "venv"]).arg(venv))?;
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
        prepare(Command::new(venv.join(PYTHON)).args(install).arg(format!("gojsonnet=={VERSION}")))
    })?;
    Ok(venv.join(PYTHON))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_edited_file_fails_the_check() {
        let copy = tempfile::tempdir().unwrap();
        fs::create_dir(copy.path().join("prometheus")).unwrap();
        for file in FILES {
            let is_reported = || matches!(compare(&shipped(), copy.path()), Outcome::Failed(why) if why.contains(file));
            assert!(is_reported());
            fs::write(copy.path().join(file), "edited").unwrap();
            assert!(is_reported());
            fs::copy(shipped().join(file), copy.path().join(file)).unwrap();
        }
        assert_eq!(compare(&shipped(), copy.path()), Outcome::Passed);
    }
}
