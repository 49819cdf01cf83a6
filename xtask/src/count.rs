//! `cargo xtask count`: the client's instructions and allocations per call, which hardly depend on the machine's load.

pub(crate) mod limit;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{fmt, fs, io};

use test_support::RedisServer;

use crate::cargo::{cargo, prepare, workspace_root};
use crate::error::Error;
use crate::{bench, setup};

/// The difference between two runs of these lengths excludes start-up costs.
const CALLS: [u64; 2] = [1280, 6400];
const LOADS: [Load; 4] = [("first", 1), ("first", 64), ("replay", 1), ("replay", 64)];

/// The kind of call, and the number of callers.
type Load = (&'static str, u16);

/// A valgrind tool, and how to find its total in a line of its report.
struct Tool {
    options: &'static [&'static str],
    total: fn(&str) -> Option<&str>,
}

const INSTRUCTIONS: Tool = Tool {
    options: &["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"],
    total: |line| Some(line.split_once("refs:")?.1),
};
const ALLOCATIONS: Tool = Tool {
    options: &["--tool=dhat", "--dhat-out-file=/dev/null", "--num-callers=2"],
    total: |line| line.split_once("Total:")?.1.split_once("bytes in")?.1.strip_suffix("blocks"),
};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Commits to compare with the working tree, from 70c77ef on
    #[arg(value_name = "COMMIT")]
    commits: Vec<String>,
}

impl Args {
    /// Returns the name of each version, starting with the working tree, and the keys that make it a dependency.
    pub(crate) fn versions(&self) -> Vec<(&str, String)> {
        let root = workspace_root().display().to_string();
        let url = format!("file://{root}");
        let mut versions = vec![("working tree", format!("path = {root:?}"))];
        versions
            .extend(self.commits.iter().map(|commit| (commit.as_str(), format!("git = {url:?}, rev = {commit:?}"))));
        versions
    }
}

/// What the additional calls of the longer run cost in total. It is displayed per call.
#[derive(Debug, Clone, Copy)]
struct Cost {
    instructions: u64,
    allocations: u64,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let calls = CALLS[1] - CALLS[0];
        let per_call = |total: u64| (total + calls / 2) / calls;
        write!(f, "{} / {}", per_call(self.instructions), per_call(self.allocations))
    }
}

/// Runs programs under valgrind, against a Redis server of its own.
struct Counter {
    valgrind: PathBuf,
    server: RedisServer,
}

impl Counter {
    fn start() -> Result<Self, Error> {
        let valgrind = setup::valgrind()?;
        let server = RedisServer::builder().program(setup::redis_server()?).start().map_err(failed)?;
        Ok(Self { valgrind, server })
    }

    fn cost(&self, program: &Path, side: &str, (case, callers): Load) -> Result<Cost, Error> {
        let count = |tool: &Tool| -> Result<u64, Error> {
            let [few, many] = CALLS.map(|calls| {
                self.server.command(&["FLUSHALL"]).map_err(failed)?;
                let mut command = Command::new(&self.valgrind);
                command.args(tool.options).arg(program).args([&self.server.url(), side, case]);
                total(command.args([callers.to_string(), calls.to_string()]), tool)
            });
            let (few, many) = (few?, many?);
            if many <= few {
                return Err(failed(format!("the longer run counted {many}, and the shorter one {few}")));
            }
            Ok(many - few)
        };
        Ok(Cost { instructions: count(&INSTRUCTIONS)?, allocations: count(&ALLOCATIONS)? })
    }
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let counter = Counter::start()?;
    let versions = build_all(args)?;
    let current = versions[0].1.clone();
    let each_version = |label: &'static str, side| {
        versions.iter().map(move |(version, program)| (format!("{label}{version}"), program.clone(), side))
    };
    let rows = each_version("", "idem")
        .chain([("hand-written, Lua".to_owned(), current, "hand-written")])
        .chain(each_version("HTTP, ", "named"))
        .chain([("HTTP, idempotent 2.0".to_owned(), bench::build_peer()?, "http")]);

    println!("| Instructions / allocations | First call | With 64 callers | Replay | With 64 callers |");
    println!("|---|--:|--:|--:|--:|");
    for (name, program, side) in rows {
        let mut row = Vec::new();
        for load in LOADS {
            row.push(counter.cost(&program, side, load)?.to_string());
        }
        println!("| {name} | {} |", row.join(" | "));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the name and the program of each version, starting with the working tree.
fn build_all(args: &Args) -> Result<Vec<(&str, PathBuf)>, Error> {
    let mut programs = Vec::new();
    for (index, (version, source)) in args.versions().into_iter().enumerate() {
        programs.push((version, build(&format!("version-{index}"), &source)?));
    }
    Ok(programs)
}

/// Builds the `counted` program against idem from `source`, with this workspace's versions of all other crates.
fn build(name: &str, source: &str) -> Result<PathBuf, Error> {
    let root = workspace_root();
    let target = root.join("target/count");
    let project = target.join(name);
    let program = root.join("dev/bench/src/bin/counted.rs").display().to_string();
    let manifest = format!(
        r#"package = {{ name = "{name}", edition = "2024" }}
        bin = [{{ name = "{name}", path = {program:?} }}]
        workspace = {{}}
        [dependencies]
        axum = {{ version = "0.8", default-features = false, features = ["json"] }}
        bytes = {{ version = "1", features = ["serde"] }}
        chrono = {{ version = "0.4", default-features = false, features = ["alloc", "serde"] }}
        idem-rs = {{ {source}, features = ["axum"] }}
        # Older commits emit nothing to a later exporter, which would make them look cheaper.
        metrics-exporter-prometheus = {{ version = "0.18", default-features = false }}
        rand = "0.10"
        redis = {{ version = "*", default-features = false, features = ["tokio-comp", "script"] }}
        # Without this feature, reading the clock crashes under Debian's valgrind.
        rustix = {{ version = "1", features = ["use-libc-auxv"] }}
        serde = {{ version = "1", features = ["derive"] }}
        serde_json = "1"
        tokio = {{ version = "1", features = ["full"] }}
        tower = {{ version = "0.5", default-features = false, features = ["util"] }}"#
    );
    fs::create_dir_all(&project).and_then(|()| fs::write(project.join("Cargo.toml"), manifest)).map_err(failed)?;
    fs::copy(root.join("Cargo.lock"), project.join("Cargo.lock")).map_err(failed)?;
    prepare(cargo(&["build", "--release", "--target-dir"]).arg(&target).current_dir(&project))?;
    Ok(target.join("release").join(name))
}

/// Runs `command` and returns the total that `tool` reports.
fn total(command: &mut Command, tool: &Tool) -> Result<u64, Error> {
    let output = command.output().map_err(failed)?;
    let report = String::from_utf8_lossy(&output.stderr);
    let total = report.lines().find_map(tool.total).and_then(|total| total.trim().replace(',', "").parse().ok());
    total.filter(|_| output.status.success()).ok_or_else(|| failed(report))
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Run { program: "the counted calls".into(), source: io::Error::other(cause) }
}
