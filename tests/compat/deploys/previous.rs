//! Builds the worker against the previous release, which it exports from git.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs};

/// The commit of the previous release.
const PREVIOUS: &str = "56e7b1d1";

/// The environment variable in which xtask names the broker features of the current build.
const EXTRA_FEATURES: &str = "IDEM_EXTRA_FEATURES";

/// The features of the previous release's test build. Cargo reuses a dependency of the current build only if both
/// enable the same features of it.
const FEATURES: &str = "cache compression messagepack opentelemetry conformance postgres deadpool-postgres tls-rustls \
     redis-credentials testing outbox redis-streams chrono jiff time ulid uuid axum tonic actix-web";

/// The features of dependencies that only the current workspace enables.
const DEPENDENCY_FEATURES: [&str; 2] = ["bytes/serde", "chrono/serde"];

/// The worker's name among the examples of the export.
const EXAMPLE: &str = "previous_worker";

const COMPAT: &str = env!("CARGO_MANIFEST_DIR");
const SCRATCH: &str = env!("CARGO_TARGET_TMPDIR");

/// Returns the source of the previous release, and exports it on first use.
pub(crate) fn source() -> &'static Path {
    static TREE: OnceLock<PathBuf> = OnceLock::new();
    TREE.get_or_init(|| {
        let tree = Path::new(SCRATCH).join(PREVIOUS);
        if !test_support::reuse_or_remove(&tree, "Cargo.toml").unwrap() {
            export(&Path::new(COMPAT).join("../.."), &tree);
        }
        tree
    })
}

/// Returns the worker of the previous release, and builds it on first use.
pub(crate) fn worker() -> &'static Path {
    static WORKER: OnceLock<PathBuf> = OnceLock::new();
    WORKER.get_or_init(|| {
        install(&Path::new(COMPAT).join("worker"), &source().join("examples").join(EXAMPLE));
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--workspace", "--example", EXAMPLE]);
        cargo.args(FEATURES.split(' ').map(|feature| format!("--features=idem-rs/{feature}")));
        cargo.args(DEPENDENCY_FEATURES.map(|feature| format!("--features={feature}")));
        cargo.args(env::var(EXTRA_FEATURES).map(|features| format!("--features={features}")));
        build(cargo, source())
    })
}

/// Builds `worker/large.rs` as the program `name`, against the idem in `source` with only the feature `redis`.
pub(crate) fn build_without_compression(name: &str, source: &Path) -> PathBuf {
    let project = Path::new(SCRATCH).join(name);
    let manifest = format!(
        r#"package = {{ name = "{name}", edition = "2024" }}
        workspace = {{}}
        [dependencies]
        idem-rs = {{ path = {:?}, default-features = false, features = ["redis"] }}
        tokio = {{ version = "1", features = ["full"] }}"#,
        source.display().to_string()
    );
    fs::create_dir_all(project.join("src")).unwrap();
    fs::write(project.join("Cargo.toml"), manifest).unwrap();
    fs::copy(source.join("Cargo.lock"), project.join("Cargo.lock")).unwrap();
    fs::copy(Path::new(COMPAT).join("worker/large.rs"), project.join("src/large.rs")).unwrap();
    let main = "mod large; fn main() { large::run(&std::env::args().nth(1).unwrap()) }";
    fs::write(project.join("src/main.rs"), main).unwrap();
    let mut cargo = Command::new(env!("CARGO"));
    cargo.arg("build");
    build(cargo, &project)
}

/// Copies the worker's source, and prefers the files in `previous/`. Unchanged files keep their modification time.
fn install(worker: &Path, example: &Path) {
    fs::create_dir_all(example).unwrap();
    for file in fs::read_dir(worker).unwrap().map(Result::unwrap).filter(|file| file.path().is_file()) {
        let replacement = worker.join("previous").join(file.file_name());
        let source = if replacement.exists() { replacement } else { file.path() };
        let copy = example.join(file.file_name());
        if fs::read(&copy).ok() != Some(fs::read(&source).unwrap()) {
            fs::copy(source, copy).unwrap();
        }
    }
}

fn run(command: &mut Command, advice: &str) -> String {
    let output = command.output().expect(advice);
    assert!(output.status.success(), "{advice}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn export(repository: &Path, tree: &Path) {
    let partial = tree.with_extension(std::process::id().to_string());
    fs::create_dir_all(&partial).unwrap();
    run(
        Command::new("git").args(["archive", PREVIOUS, "-o"]).arg(partial.join("release.tar")).current_dir(repository),
        "this test needs the git history: in a shallow clone, run `git fetch --unshallow`",
    );
    run(Command::new("tar").args(["-xmf", "release.tar"]).current_dir(&partial), "this test needs tar");
    fs::copy(repository.join("Cargo.lock"), partial.join("Cargo.lock")).unwrap();

    // Cargo identifies a workspace member by its version and relative path. With equal versions, the two releases
    // would share their artifacts, and the tests would compare one release with itself.
    let manifest = fs::read_to_string(partial.join("Cargo.toml")).unwrap();
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = \"")).expect("a version");
    for path in ["Cargo.toml", "idem-cli/Cargo.toml"].map(|file| partial.join(file)) {
        let distinct = ["\nversion = \"", "\"="].iter().fold(fs::read_to_string(&path).unwrap(), |text, before| {
            text.replace(&format!("{before}{version}"), &format!("{before}0.0.0-g{PREVIOUS}\""))
        });
        fs::write(path, distinct).unwrap();
    }
    // Another test process may have finished first.
    assert!(fs::rename(partial, tree).is_ok() || tree.join("Cargo.toml").exists());
}

/// Runs `cargo` in `tree` with this build's target directory, and returns the program that it has built.
fn build(mut cargo: Command, tree: &Path) -> PathBuf {
    let target = Path::new(SCRATCH).parent().expect("the target directory");
    cargo.args(["--message-format=json-render-diagnostics", "--target-dir"]).arg(target);
    cargo.env("CARGO_INCREMENTAL", "0").current_dir(tree);
    // This only affects the release's own crates, because the dependencies have no debug info anyway.
    cargo.env("CARGO_PROFILE_DEV_DEBUG", "false");
    // Some build scripts rerun when these variables change.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let messages = run(&mut cargo, "the worker must compile against the previous release");
    let executable = |line| Some(serde_json::from_str::<serde_json::Value>(line).ok()?["executable"].as_str()?.into());
    messages.lines().rev().find_map(executable).expect("an executable")
}
