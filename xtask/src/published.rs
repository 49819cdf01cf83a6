//! What would be published, as an application with old dependencies meets it: with the lowest versions that our manifests
//! allow, each group of features compiles without the others, and README's first program runs.
//!
//! Cargo leaves a locked version alone as long as it satisfies a requirement. So an application that adopts idem keeps the
//! versions it has, and a requirement that is too low breaks there, and nowhere here.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::cargo::{Outcome, UNOPTIMIZED_C, cargo, status, workspace_root};
use crate::error::Error;
use crate::readme::{self, write_package};
use crate::setup;

/// The features that must compile without the others. Those of a line have nothing in common but idem's core: a run for each
/// feature would build most dependencies anew. README's program has the default ones.
const APART: [&str; 4] = [
    "",
    "http,queue,postgres-adapter",
    "macros,cache,compression,messagepack,conformance,chrono,jiff,time,ulid,uuid,postgres,outbox,axum,tls-native-tls",
    "opentelemetry,testing,redis-streams,lapin,rdkafka,sqlx-09,deadpool-postgres,tonic,actix-web,redis-credentials,cluster,sentinel,tls-rustls-webpki-roots",
];

/// Left out where the platform's library is missing.
const NATIVE: &str = "tls-native-tls";

/// Packages of this workspace that are never published.
const PRIVATE: [&str; 9] =
    ["bench", "compat", "demo", "hygiene", "idem-cli", "model", "orm-tests", "test-support", "xtask"];

const WORKSPACE: &str = "[workspace]\nresolver = \"3\"\nmembers = [\"*\"]\n\n[profile.dev]\ndebug = false\n";

/// A package that asks for every feature of `syn` that some macro uses. With it in each run, cargo builds `syn` and the macros once for
/// all groups of features. README's program is built without it, so idem's own macros must still ask for what they need.
const SYN: &str = r#"[package]
name = "syn-features"
edition = "2024"

[build-dependencies]
syn-2 = { package = "syn", version = "2", features = ["full", "extra-traits", "fold", "visit", "visit-mut"] }
syn-3 = { package = "syn", version = "3", features = ["full", "extra-traits", "fold", "visit", "visit-mut"] }
"#;

/// Works in a workspace of its own, which stays for the next run.
pub(crate) fn check() -> Result<Outcome, Error> {
    eprintln!("\nxtask: published: the packages, with the lowest versions of all dependencies");
    let target = workspace_root().join("target/published");
    let [packages, workspace] = ["package", "workspace"].map(|folder| target.join(folder));
    for old in [&packages, &workspace].into_iter().filter(|folder| folder.exists()) {
        fs::remove_dir_all(old).map_err(failed)?;
    }
    let mut package = cargo(&["package", "--workspace", "--no-verify", "--allow-dirty", "--quiet"]);
    package.args(PRIVATE.iter().flat_map(|name| ["--exclude", name])).env("CARGO_TARGET_DIR", &target);
    if !status(&mut package)?.success() {
        return Ok(Outcome::Failed);
    }
    unpack(&packages, &workspace).map_err(failed)?;
    let inside = |args: &[&str]| {
        let mut command = cargo(args);
        command.current_dir(&workspace).env("CARGO_TARGET_DIR", &target).envs(UNOPTIMIZED_C);
        command
    };
    let mut lock = inside(&["generate-lockfile", "--quiet", "-Z", "direct-minimal-versions"]);
    // The option is not stable; what it writes is an ordinary lock file.
    if !status(lock.env("RUSTC_BOOTSTRAP", "1"))?.success() {
        return Ok(Outcome::Failed);
    }
    write_package(&workspace.join("syn-features"), SYN, "fn main() {}\n").map_err(failed)?;
    let has_openssl = setup::has_openssl();
    if !has_openssl {
        eprintln!("\nxtask: SKIPPED the feature {NATIVE}: there is no OpenSSL to build with");
    }
    for features in APART {
        let features: Vec<_> = features.split(',').filter(|feature| has_openssl || *feature != NATIVE).collect();
        let features = features.join(",");
        eprintln!("\nxtask: published: the features '{features}' alone");
        let mut lints = inside(&["clippy", "--quiet", "--package", "idem-rs", "--package", "syn-features"]);
        lints.args(["--no-default-features", "--features", &features, "--", "-D", "warnings"]);
        if !status(&mut lints)?.success() {
            return Ok(Outcome::Failed);
        }
    }
    let source = concat!("version = \"", env!("CARGO_PKG_VERSION"), "\"");
    readme::check_program(&workspace.join("readme"), source, &mut inside(&["run", "--quiet", "--package", "readme"]))
}

/// Makes a workspace of the packages, whose members depend on each other as if they were published.
fn unpack(packages: &Path, workspace: &Path) -> io::Result<()> {
    fs::create_dir_all(workspace)?;
    let mut patches = Vec::new();
    for package in fs::read_dir(packages)? {
        let package = package?.path();
        let Some(folder) = package.file_name().and_then(|name| name.to_str()?.strip_suffix(".crate")) else { continue };
        if !Command::new("tar").arg("-xzf").arg(&package).arg("-C").arg(workspace).status()?.success() {
            return Err(io::Error::other(folder));
        }
        let manifest = workspace.join(folder).join("Cargo.toml");
        fs::write(&manifest, without_tests(&fs::read_to_string(&manifest)?))?;
        let (name, _version) = folder.rsplit_once('-').unwrap_or((folder, ""));
        patches.push(format!("{name} = {{ path = \"{folder}\" }}\n"));
    }
    fs::write(workspace.join("Cargo.toml"), format!("{WORKSPACE}\n[patch.crates-io]\n{}", patches.concat()))
}

/// The manifest without what only our own tests need: cargo would lower the versions of that as well.
fn without_tests(manifest: &str) -> String {
    let tables = manifest.split("\n[").filter(|table| !table.starts_with("dev-dependencies"));
    tables.collect::<Vec<_>>().join("\n[")
}

fn failed(source: io::Error) -> Error {
    Error::Run { program: "the packages".to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_feature_is_checked_apart() {
        let manifest = include_str!("../../Cargo.toml");
        let (_, features) = manifest.split_once("\n[features]\n").unwrap();
        let (features, _) = features.split_once("\n\n").unwrap();
        let defined = features.lines().filter_map(|line| line.split_once(" = [")).map(|(name, _)| name);
        // These come with those that need them.
        let others = ["default", "redis", "tls-rustls", "tokio-postgres"];
        let checked: Vec<_> = APART.iter().flat_map(|line| line.split(',')).chain(others).collect();
        let missing: Vec<_> = defined.filter(|name| !checked.contains(name)).collect();
        assert!(missing.is_empty(), "not checked: {missing:?}");
    }

    #[test]
    fn what_only_tests_need_is_left_out() {
        let manifest = "[package]\nname = \"a\"\n\n[dependencies.b]\nversion = \"1\"\n\n[dev-dependencies.c]\nversion = \"1\"\n\n[lib]\n";
        assert_eq!(without_tests(manifest), "[package]\nname = \"a\"\n\n[dependencies.b]\nversion = \"1\"\n\n[lib]\n");
    }
}
