//! Builds the worker against the previous release, which it exports from git.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

const RELEASE: &str = "3193f33";

/// The features of that release's `cargo xtask test`. They let cargo reuse the dependencies of the current build.
const FEATURES: &str = "cache compression messagepack opentelemetry conformance postgres deadpool-postgres tls-rustls \
    redis-credentials testing outbox redis-streams chrono jiff time ulid uuid axum tonic";

pub(crate) static WORKER: LazyLock<PathBuf> = LazyLock::new(|| {
    let (compat, scratch) = (Path::new(env!("CARGO_MANIFEST_DIR")), Path::new(env!("CARGO_TARGET_TMPDIR")));
    let tree = scratch.join(RELEASE);
    if !tree.exists() {
        export(&compat.join("../.."), &tree);
    }
    let example = tree.join("examples/previous_worker");
    fs::create_dir_all(&example).unwrap();
    for file in fs::read_dir(compat.join("worker")).unwrap().map(Result::unwrap) {
        let source = if file.file_name() == "main.rs" { compat.join("worker/previous.rs") } else { file.path() };
        let copy = example.join(file.file_name());
        if fs::read(&copy).ok() != fs::read(&source).ok() {
            fs::copy(source, copy).unwrap();
        }
    }
    build(&tree, scratch.parent().expect("the target directory"))
});

fn run(command: &mut Command, advice: &str) -> String {
    let output = command.output().expect(advice);
    assert!(output.status.success(), "{advice}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn export(repository: &Path, tree: &Path) {
    let partial = tree.with_extension(std::process::id().to_string());
    fs::create_dir_all(&partial).unwrap();
    run(
        Command::new("git").args(["archive", RELEASE, "-o"]).arg(partial.join("release.tar")).current_dir(repository),
        "this test needs the git history: in a shallow clone, run `git fetch --unshallow`",
    );
    run(Command::new("tar").args(["-xmf", "release.tar"]).current_dir(&partial), "this test needs tar");
    fs::copy(repository.join("Cargo.lock"), partial.join("Cargo.lock")).unwrap();

    // Cargo identifies a workspace member by its version and relative path. With equal versions, the two releases
    // would share their artifacts, and the tests would compare one release with itself.
    let manifest = fs::read_to_string(partial.join("Cargo.toml")).unwrap();
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = \"")).expect("a version");
    let distinct = ["\nversion = \"", "\"="].iter().fold(manifest.clone(), |text, before| {
        text.replace(&format!("{before}{version}"), &format!("{before}0.0.0-g{RELEASE}\""))
    });
    fs::write(partial.join("Cargo.toml"), distinct).unwrap();
    // Another test process may have finished first.
    assert!(fs::rename(partial, tree).is_ok() || tree.exists());
}

fn build(tree: &Path, target: &Path) -> PathBuf {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--workspace", "--example", "previous_worker", "--message-format=json-render-diagnostics"]);
    cargo.args(FEATURES.split(' ').map(|feature| format!("--features=idem-rs/{feature}")));
    cargo.arg("--target-dir").arg(target).env("CARGO_INCREMENTAL", "0").current_dir(tree);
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
