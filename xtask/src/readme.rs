//! Builds README's first program as a user's project, and runs it against a real Redis.
//!
//! The first `toml` block has the dependencies, and the first `rust` block is the program. The tutorial has its metrics
//! set-up, and the guide its test.

pub(crate) mod payment;

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use test_support::RedisServer;

use crate::cargo::{Outcome, cargo, check, prepare, workspace_root};
use crate::error::Error;
use crate::setup;

const PACKAGE: &str = "[package]\nname = \"readme\"\nedition = \"2024\"\n\n[dependencies]\n";
const EXPORTER: &str = r#"metrics-exporter-prometheus = { version = "0.19", default-features = false }"#;

/// The program's URL, and the expression that replaces it with that of a private server.
const LOCAL_URL: &str = r#""redis://127.0.0.1:6379""#;
const PRIVATE_URL: &str = r#"&std::env::var("REDIS_URL")?"#;

/// The subscriber exercises the tracing code, which is otherwise disabled.
const SUBSCRIBER: &str = "tracing-subscriber = \"0.3\"";
const TRACE: &str = "tracing_subscriber::fmt().with_max_level(tracing_subscriber::filter::LevelFilter::TRACE).init();";

/// Runs the program with its recorder, and expects a counter, a histogram with buckets and a gauge of the Redis store.
const RUN_WITH_METRICS: &str = r#"readme_main()?;
    let text = metrics.render();
    for series in ["idem_calls_total{", "idem_body_seconds_bucket{", "idem_connections "] {
        let is_exported = text.lines().any(|line| line.starts_with(series));
        assert!(is_exported, "`{series}` is missing; does idem support the exporter's version of `metrics`?\n{text}");
    }
    Ok(())"#;

struct Readme {
    /// The manifest line for idem.
    idem: String,
    /// The manifest lines for the other crates.
    dependencies: Vec<String>,
    program: String,
    /// The statements that install the recorder, whose handle they call `metrics`.
    metrics: String,
    test: String,
}

impl Readme {
    /// Reads README.md, and takes idem from `source`.
    fn read(source: &str) -> io::Result<Self> {
        let page = fs::read_to_string(workspace_root().join("README.md"))?;
        let manifest = blocks(&page, "toml").next().unwrap_or_default();
        let lines = manifest.lines().filter(|line| line.contains(" = ")).chain([SUBSCRIBER, EXPORTER]);
        let (idem, others): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with("idem-rs "));
        let program = blocks(&page, "rust").next().filter(|program| program.contains(LOCAL_URL));
        let (&[_], Some(program)) = (&idem[..], program) else {
            return Err(io::Error::other("expected a dependency on idem-rs, and a program on a local Redis"));
        };
        Ok(Self {
            idem: format!("idem-rs = {{ {source} }}"),
            dependencies: others.into_iter().map(str::to_owned).collect(),
            program: program.replacen("fn main(", "fn readme_main(", 1).replace(LOCAL_URL, PRIVATE_URL),
            metrics: recorder_setup()?,
            test: format!("#[cfg(test)]\nmod tests {{\n{}}}\n", snippet("docs/testing.md", "idem::test_engine!();")?),
        })
    }
}

/// Returns the lines of the tutorial's server that import and install the exporter.
fn recorder_setup() -> io::Result<String> {
    const LAST: &str = "exporter.install_recorder()?;";
    let server = snippet("docs/getting-started.md", LAST)?;
    let import = server.lines().find(|line| line.starts_with("use metrics_exporter_prometheus::"));
    let (Some(import), Some(start), Some(end)) = (import, server.find("let mut exporter"), server.find(LAST)) else {
        return Err(io::Error::other("expected the tutorial to import and build an `exporter`"));
    };
    Ok(format!("{import}\n{}", &server[start..end + LAST.len()]))
}

/// Returns the Rust block of the page at `path` that contains `text`.
fn snippet(path: &str, text: &str) -> io::Result<String> {
    let page = fs::read_to_string(workspace_root().join(path))?;
    let found = blocks(&page, "rust").find(|code| code.contains(text)).map(str::to_owned);
    found.ok_or_else(|| io::Error::other(format!("{path} has no example with `{text}`")))
}

/// Runs the program, reads its metrics and runs its test, with the versions that `cargo add` selects today.
pub(crate) fn check_with_newest(package: &Path, source: &str) -> Result<Outcome, Error> {
    let Readme { idem, dependencies, program, metrics, test } = Readme::read(source).map_err(failed)?;
    let code = [program, main(&format!("{metrics}\n{RUN_WITH_METRICS}")), test].join("\n");
    write_package(package, &format!("{PACKAGE}{idem}\n"), &code).map_err(failed)?;
    for dependency in &dependencies {
        prepare(cargo(&["add"]).args(add_arguments(dependency)).current_dir(package))?;
    }
    run_program(cargo(&["run", "--quiet"]).current_dir(package))?.and(cargo(&["test", "--quiet"]).current_dir(package))
}

/// Starts the program with `run`, on a private Redis.
fn run_program(run: &mut Command) -> Result<Outcome, Error> {
    let server = RedisServer::builder().program(setup::redis_server()?).start().map_err(failed)?;
    let outcome = check(run.env("REDIS_URL", server.url()))?;
    if outcome == Outcome::Passed && server.command(&["DBSIZE"]).map_err(failed)?.int() != Some(1) {
        return Err(failed("it did not store exactly one result in Redis"));
    }
    Ok(outcome)
}

pub(crate) fn write_package(package: &Path, manifest: &str, program: &str) -> io::Result<()> {
    fs::create_dir_all(package.join("src"))?;
    fs::write(package.join("Cargo.toml"), manifest)?;
    fs::write(package.join("src/main.rs"), program)
}

fn main(body: &str) -> String {
    format!("fn main() -> Result<(), Box<dyn std::error::Error>> {{\n    {TRACE}\n    {body}\n}}\n")
}

/// Returns the arguments of `cargo add` for a manifest line, with its features but without its version.
fn add_arguments(line: &str) -> Vec<String> {
    let name = line.split_once(" = ").map_or(line, |(name, _)| name);
    let defaults = line.contains("default-features = false").then(|| "--no-default-features".to_owned());
    let features = line.split_once("features = [").and_then(|(_, rest)| rest.split_once(']'));
    let features = features.map(|(list, _)| format!("--features={}", list.replace(['"', ' '], "")));
    [name.to_owned()].into_iter().chain(defaults).chain(features).collect()
}

/// Returns the code blocks in `language`, with or without attributes such as `no_run`.
fn blocks<'a>(text: &'a str, language: &str) -> impl Iterator<Item = &'a str> {
    let fenced = text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    fenced.filter(move |(info, _)| info.split(',').next() == Some(language)).map(|(_, code)| code)
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Run { program: "README's program".into(), source: io::Error::other(cause) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_blocks_of_a_language_are_found_in_order() {
        let text = "a\n```toml\nb\n```\n```rust,no_run\nc\n```\nrust\n```rust\nd\n```\n";
        assert_eq!(blocks(text, "rust").collect::<Vec<_>>(), ["c\n", "d\n"]);
    }

    #[test]
    fn a_dependency_is_added_with_its_features_but_without_its_version() {
        assert_eq!(add_arguments(r#"a = "2""#), ["a"]);
        assert_eq!(
            add_arguments(r#"b = { version = "0.1", default-features = false, features = ["c", "d"] }"#),
            ["b", "--no-default-features", "--features=c,d"]
        );
    }
}
