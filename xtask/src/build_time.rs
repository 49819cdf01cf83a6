//! `cargo xtask build-time`: the CPU time of a cold debug build of a crate with many idempotent functions.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::{fs, io};

use crate::cargo::{cargo, prepare, workspace_root};
use crate::count::Args;
use crate::error::Error;

const FUNCTIONS: u32 = 100;
const ROUNDS: usize = 3;
const PEER: &str = r#"idempotent = { version = "=2.0.0", default-features = false, features = ["json", "memory"] }"#;

/// A program, in which `function` is repeated. `$N` stands for its number, and `$BODY` for its work.
struct Program {
    /// Defines `State`, which each function receives, and the function `start` that creates it.
    setup: &'static str,
    function: &'static str,
}

const IDEM_SETUP: &str =
    "type State = (); fn start() -> Result<State, Error> { Ok(idem::install(idem::Engine::in_memory())?) }";

const PLAIN: Program = Program {
    setup: IDEM_SETUP,
    function: r#"#[idem::idempotent(name = "op$N", key = order, skip(state))] $SIGNATURE { $BODY }"#,
};
const DETACHED: Program = Program {
    setup: IDEM_SETUP,
    function: r#"#[idem::idempotent(name = "op$N", key = order, skip(state), detach)] $SIGNATURE { $BODY }"#,
};
const WITH_PEER: Program = Program {
    setup: "use idempotent::{ExecutionOutcome, IdempotencyKey, IdempotencyStore};
        type State = idempotent::memory::MemoryStore;
        fn start() -> Result<State, Error> { Ok(State::builder().try_build()?) }",
    function: r#"$SIGNATURE {
        let key = IdempotencyKey::new(format!("$N-{order}"))?;
        let claim = state.claim(&key, Duration::from_secs(30)).fingerprint("op$N", &cents.to_le_bytes()).json();
        match claim.execute_or_replay(Duration::from_hours(24), |_| async move { $BODY }).await? {
            ExecutionOutcome::Executed(value) | ExecutionOutcome::Replayed(value) => Ok(value),
            _ => Err("conflict".into()),
        }
    }"#,
};

const SIGNATURE: &str = "async fn charge$N(state: &State, order: &str, cents: u64) -> Result<Receipt$N, Error>";
const BODY: &str = "tokio::task::yield_now().await;
    Ok(Receipt$N { id$N: $N, order: order.to_owned(), cents, note: None, lines: Vec::new(), paid: true })";
/// The result type and the caller of each function.
const HANDLER: &str = r#"
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Receipt$N { id$N: u64, order: String, cents: u64, note: Option<String>, lines: Vec<String>, paid: bool }
    fn handle$N(state: &State) -> Response<'_> {
        Box::pin(async move { Ok(serde_json::to_string(&charge$N(state, "k", 1).await?)?) })
    }"#;
const MAIN: &str = "#![allow(unused)]
    use std::{pin::Pin, time::Duration};
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Response<'a> = Pin<Box<dyn Future<Output = Result<String, Error>> + Send + 'a>>;
    #[tokio::main]
    async fn main() -> Result<(), Error> {
        let state = start()?;
        for handle in HANDLERS { assert_eq!(handle(&state).await?, handle(&state).await?); }
        Ok(())
    }";

impl Program {
    fn source(&self) -> String {
        let item = self.function.replace("$SIGNATURE", SIGNATURE).replace("$BODY", BODY) + HANDLER;
        let numbered =
            |template: &str| (0..FUNCTIONS).map(|n| template.replace("$N", &n.to_string())).collect::<String>();
        let handlers = format!("static HANDLERS: &[fn(&State) -> Response<'_>] = &[{}];", numbered("handle$N, "));
        [MAIN, self.setup, &numbered(&item), &handlers].join("\n")
    }
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let mut cases = vec![("idempotent 2.0".to_owned(), PEER.to_owned(), WITH_PEER)];
    for (version, source) in args.versions() {
        let idem = format!(r#"idem-rs = {{ {source}, default-features = false, features = ["macros"] }}"#);
        cases.push((version.to_owned(), idem.clone(), PLAIN));
        cases.push((format!("{version}, with `detach`"), idem, DETACHED));
    }
    let mut seconds = vec![Vec::new(); cases.len()];
    for _ in 0..ROUNDS {
        for ((name, dependency, program), seconds) in cases.iter().zip(&mut seconds) {
            eprintln!("xtask: building {name}");
            seconds.push(measure(dependency, program)?);
        }
    }
    let medians: Vec<f64> = seconds.into_iter().map(median).collect();
    println!("| Program | CPU time | Ratio |\n|---|--:|--:|");
    for ((name, ..), seconds) in cases.iter().zip(&medians) {
        println!("| {name} | {seconds:.1} s | {:.2} |", seconds / medians[0]);
    }
    Ok(ExitCode::SUCCESS)
}

/// Builds `program` in a new directory, checks that it works, and returns the build's CPU time in seconds.
fn measure(dependency: &str, program: &Program) -> Result<f64, Error> {
    let project = tempfile::tempdir().map_err(failed)?;
    create(project.path(), dependency, program).map_err(failed)?;
    prepare(cargo(&["fetch", "--quiet"]).current_dir(&project))?;
    let before = children_cpu_time().map_err(failed)?;
    prepare(cargo(&["build", "--quiet", "--ignore-rust-version", "--target-dir=target"]).current_dir(&project))?;
    let seconds = children_cpu_time().map_err(failed)? - before;
    prepare(&mut Command::new(project.path().join("target/debug/service")))?;
    Ok(seconds)
}

fn create(project: &Path, dependency: &str, program: &Program) -> io::Result<()> {
    let manifest = format!(
        r#"package = {{ name = "service", edition = "2024" }}
        bin = [{{ name = "service", path = "main.rs" }}]
        workspace = {{}}
        # Cargo would otherwise spend time on incremental data for a path dependency, but not for the others.
        profile.dev.package."*".incremental = false
        [dependencies]
        {dependency}
        serde = {{ version = "1", features = ["derive"] }}
        serde_json = "1"
        tokio = {{ version = "1", features = ["macros", "rt-multi-thread"] }}"#
    );
    fs::write(project.join("Cargo.toml"), manifest)?;
    fs::copy(workspace_root().join("Cargo.lock"), project.join("Cargo.lock"))?;
    fs::write(project.join("main.rs"), program.source())
}

/// Returns the user and system time of the finished child processes, in seconds. Requires Linux.
fn children_cpu_time() -> io::Result<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = fs::read_to_string("/proc/self/stat")?;
    // These are the fields `cutime` and `cstime`.
    let ticks: Result<f64, _> = stat.split(' ').skip(15).take(2).map(str::parse::<f64>).sum();
    Ok(ticks.map_err(io::Error::other)? / TICKS_PER_SECOND)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn failed(source: io::Error) -> Error {
    Error::Run { program: "the measured build".into(), source }
}
