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

/// The worker's name among the examples of the export.
const EXAMPLE: &str = "previous_worker";

/// Returns the worker of the previous release, and builds it on first use.
pub(crate) fn worker() -> &'static Path {
    static WORKER: OnceLock<PathBuf> = OnceLock::new();
    WORKER.get_or_init(|| {
        let (compat, scratch) = (Path::new(env!("CARGO_MANIFEST_DIR")), Path::new(env!("CARGO_TARGET_TMPDIR")));
        let tree = scratch.join(PREVIOUS);
        if !test_support::reuse_or_remove(&tree, "Cargo.toml").unwrap() {
            export(&compat.join("../.."), &tree);
        }
        install(&compat.join("worker"), &tree.join("examples").join(EXAMPLE));
        build(&tree, scratch.parent().expect("the target directory"))
    })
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

fn build(tree: &Path, target: &Path) -> PathBuf {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--workspace", "--example", EXAMPLE, "--message-format=json-render-diagnostics"]);
    cargo.args(FEATURES.split(' ').map(|feature| format!("--features=idem-rs/{feature}")));
    cargo.args(env::var(EXTRA_FEATURES).map(|features| format!("--features={features}")));
    cargo.arg("--target-dir").arg(target).env("CARGO_INCREMENTAL", "0").current_dir(tree);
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
