//! Builds the payment example as a user's project, and runs it against a real Postgres.

use std::path::Path;
use std::{fs, io};

use test_support::Postgres;

use super::blocks;
use crate::cargo::{self, Outcome, cargo, workspace_root};
use crate::error::Error;
use crate::setup;

const PACKAGE: &str = "[package]\nname = \"payment\"\nedition = \"2024\"\n\n";
/// Where the example's page takes idem from.
const CLONE: &str = r#"path = "../idem""#;

/// Runs the example and its test in `package`, with the newest versions that its page allows and idem from `source`.
pub(crate) fn check(package: &Path, source: &str) -> Result<Outcome, Error> {
    write_package(package, source).map_err(failed)?;
    let server = Postgres::start_program(&setup::postgres()?, &[]).map_err(failed)?;
    let command = |name| {
        let mut command = cargo(&[name, "--quiet"]);
        command.env("DATABASE_URL", server.url()).current_dir(package);
        command
    };
    cargo::check(&mut command("run"))?.and(&mut command("test"))
}

fn write_package(package: &Path, source: &str) -> io::Result<()> {
    let example = workspace_root().join("examples/payment");
    let page = fs::read_to_string(example.join("README.md"))?;
    let dependencies = blocks(&page, "toml").find(|manifest| manifest.contains(CLONE));
    let dependencies = dependencies.ok_or_else(|| io::Error::other("expected its page to depend on idem-rs"))?;
    fs::write(package.join("Cargo.toml"), format!("{PACKAGE}{}", dependencies.replace(CLONE, source)))?;
    for file in fs::read_dir(example)? {
        let file = file?;
        fs::copy(file.path(), package.join("src").join(file.file_name()))?;
    }
    Ok(())
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Run { program: "the payment example".into(), source: io::Error::other(cause) }
}
