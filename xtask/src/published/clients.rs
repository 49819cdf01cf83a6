//! Runs the tests of the integrations on the lowest versions of their drivers and frameworks that idem allows.
//!
//! The tests are built with `--cfg old_clients`. A test may use that to skip such a version only for a reason under
//! "Driver versions" in `docs/configuration.md`, or if that version lacks the feature that it tests.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::versions::Versions;
use super::{empty_directory, failed, libraries, lower_bounds, repository, target};
use crate::cargo::{Outcome, cargo, check_some, prepare};
use crate::error::Error;
use crate::{brokers, conda, setup, threads};

struct Suite {
    /// The published package whose lower bounds are tested.
    package: &'static str,
    /// Replacements that keep other packages from holding a version up. Each has a manifest, its text and the new text.
    edits: &'static [[&'static str; 3]],
    /// The crates that the tests need and that depend on a client, with versions that accept its lowest one.
    companions: &'static [(&'static str, &'static str)],
    /// The package's dependencies to downgrade, each with the start of its version.
    clients: &'static [&'static str],
    /// The clients' own dependencies that are downgraded with them.
    internals: &'static [(&'static str, &'static str)],
    /// The arguments of each `cargo build` of a program that the tests start.
    builds: &'static [&'static str],
    /// The arguments of each `cargo test`.
    runs: &'static [&'static str],
}

/// The suites share one clone, in this order. The outbox needs a later sqlx than `tx` does, so it goes first.
const SUITES: [Suite; 3] = [
    Suite {
        package: "idem-queue",
        edits: &[],
        companions: &[],
        clients: &["sqlx@0.8", "lapin@4"],
        internals: &[],
        builds: &[],
        runs: &["--package idem-queue --features lapin,outbox,redis-streams --test queue -- outbox:: \
                 a_delivery_that_fails_after_its_connection_was_lost_is_not_copied"],
    },
    Suite {
        package: "idem-http",
        edits: &[],
        companions: &[("tonic-health", "0.14.0"), ("tonic-prost", "0.14.0"), ("tonic-web", "0.14.0")],
        clients: &["actix-web@4", "axum@0.8", "tonic@0.14"],
        internals: &[("actix-http", "3.12.0")],
        builds: &["--package idem-http --all-features --example actix_service"],
        runs: &["--package idem-http --all-features --test http"],
    },
    Suite {
        package: "idem-postgres",
        edits: &[
            ["Cargo.toml", r#""idem-cli", "#, ""],
            ["Cargo.toml", r#"deadpool-postgres = { version = "0.15""#, r#"deadpool-postgres = { version = "=0.14.0""#],
            ["idem-queue/Cargo.toml", r#"sqlx = { version = "0.8.6""#, r#"sqlx = { version = "0.8""#],
            // The outbox does not compile with this version of sqlx 0.8, which is older than it allows.
            ["tests/orm/Cargo.toml", r#""idem-rs/outbox", "#, ""],
        ],
        companions: &[],
        clients: &["sqlx@0.8", "sqlx@0.9", "tokio-postgres@0.7"],
        internals: &[],
        builds: &[],
        runs: &[
            "--package idem-rs --features conformance,postgres,tokio-postgres --test postgres",
            "--package orm-tests --features drivers",
        ],
    },
];

pub(crate) fn check() -> Result<Outcome, Error> {
    let tree = empty_directory("clients")?;
    prepare(Command::new("git").args(["clone", "--quiet", &repository()?]).arg(&tree))?;
    let programs = [
        ("IDEM_REDIS_SERVER", setup::redis_server()?),
        ("IDEM_POSTGRES", setup::postgres()?),
        ("IDEM_PGBOUNCER", setup::pgbouncer()?),
        ("IDEM_RABBITMQ", conda::prefix(brokers::RABBITMQ)?),
    ];
    let in_tree = |subcommand, arguments: &str| {
        let mut command = cargo(&[subcommand]);
        command.args(arguments.split(' ')).current_dir(&tree).envs(programs.clone());
        command.env("CARGO_TARGET_DIR", target()).env("RUSTFLAGS", "--cfg old_clients");
        command
    };
    for suite in SUITES {
        suite.downgrade(&tree)?;
        suite.builds.iter().try_for_each(|arguments| prepare(&mut in_tree("build", arguments)))?;
        for arguments in suite.runs {
            let mut test = in_tree("test", arguments);
            let outcome = check_some(test.env("RUST_TEST_THREADS", threads::for_tests().to_string()))?;
            if outcome != Outcome::Passed {
                return Ok(outcome);
            }
        }
    }
    Ok(Outcome::Passed)
}

impl Suite {
    fn downgrade(&self, tree: &Path) -> Result<(), Error> {
        let pin =
            |(name, version): &(&str, &str)| prepare(cargo(&["update", name, "--precise", version]).current_dir(tree));
        for [manifest, old, new] in self.edits {
            replace(&tree.join(manifest), old, new)?;
        }
        self.companions.iter().try_for_each(pin)?;
        let bounds = self.bounds()?;
        for client in self.clients {
            let bound = bounds.iter().find(|(name, version)| format!("{name}@{version}").starts_with(client));
            let (_, version) = bound.ok_or_else(|| failed(format!("{} does not depend on {client}", self.package)))?;
            pin(&(client, version))?;
        }
        self.internals.iter().try_for_each(pin)
    }

    fn bounds(&self) -> Result<Versions, Error> {
        let name = format!("{}-{}", self.package, env!("CARGO_PKG_VERSION"));
        let mut packages = libraries()?;
        packages.retain(|package| package.ends_with(&name));
        lower_bounds(&packages)
    }
}

fn replace(path: &Path, old: &str, new: &str) -> Result<(), Error> {
    let text = fs::read_to_string(path).map_err(failed)?;
    if !text.contains(old) {
        return Err(failed(format!("{} no longer contains `{old}`", path.display())));
    }
    fs::write(path, text.replace(old, new)).map_err(failed)
}
