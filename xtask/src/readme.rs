//! Builds README's first program as a user's project, and runs it against a real Redis.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use test_support::RedisServer;

use crate::cargo::{Outcome, check, workspace_root};
use crate::error::Error;
use crate::setup;

/// The subscriber exercises the tracing code, which is otherwise disabled.
const ENGINE: &str = r#"{
    tracing_subscriber::fmt().with_max_level(tracing_subscriber::filter::LevelFilter::TRACE).init();
    Engine::new(idem::RedisStore::from_url(&std::env::var("REDIS_URL")?)?)
}"#;

/// Writes the project to `package`, with `source` in place of README's path dependency, and starts it with `run`.
pub(crate) fn check_program(package: &Path, source: &str, run: &mut Command) -> Result<Outcome, Error> {
    write_project(package, source).map_err(failed)?;
    run_program(run)
}

/// Starts a project that [`write_project`] wrote with `run`.
pub(crate) fn run_program(run: &mut Command) -> Result<Outcome, Error> {
    let server = RedisServer::builder().program(setup::redis_server()?).start().map_err(failed)?;
    let outcome = check(run.env("REDIS_URL", server.url()))?;
    if outcome == Outcome::Passed && server.command(&["DBSIZE"]).map_err(failed)?.int() != Some(1) {
        return Err(failed("it did not store exactly one result in Redis"));
    }
    Ok(outcome)
}

pub(crate) fn write_project(package: &Path, source: &str) -> io::Result<()> {
    let readme = fs::read_to_string(workspace_root().join("README.md"))?;
    let dependencies = first_block(&readme, "toml").replace(r#"path = "../idem""#, source);
    let manifest =
        format!("[package]\nname = \"readme\"\nedition = \"2024\"\n{dependencies}tracing-subscriber = \"0.3\"\n");
    write_package(package, &manifest, &first_block(&readme, "rust").replacen("Engine::in_memory()", ENGINE, 1))
}

pub(crate) fn write_package(package: &Path, manifest: &str, program: &str) -> io::Result<()> {
    fs::create_dir_all(package.join("src"))?;
    fs::write(package.join("Cargo.toml"), manifest)?;
    fs::write(package.join("src/main.rs"), program)
}

fn first_block<'a>(text: &'a str, language: &str) -> &'a str {
    let block = text.split_once(&format!("```{language}\n")).and_then(|(_, rest)| rest.split_once("```"));
    block.map_or("", |(block, _)| block)
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Run { program: "README's program".into(), source: io::Error::other(cause) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_program_of_a_text_is_found() {
        assert_eq!(first_block("a\n```toml\nb\n```\n```rust\nc\n```\n```rust\nd\n```\n", "rust"), "c\n");
    }
}
