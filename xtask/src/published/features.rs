//! Compiles each group of features without the others, with the latest versions of their dependencies.
//!
//! The workspace's build cannot show that a feature lacks a dependency, because another feature may enable it there.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::{Application, failed, idem, patches};
use crate::cargo::Outcome;
use crate::error::Error;
use crate::setup;

/// The features of a group have nothing in common but idem's core. A run for each feature would build most dependencies
/// anew.
const GROUPS: [&str; 6] = [
    "",
    "default",
    "http,queue,postgres-adapter,signal,sqlite-bundled",
    "macros,cache,compression,messagepack,conformance,chrono,jiff,time,ulid,uuid,postgres,tokio-postgres,axum,\
     tls-native-tls",
    "redis-streams,tls-rustls-webpki-roots,sqlite-system",
    "opentelemetry,testing,lapin,rdkafka,deadpool-postgres,tonic,actix-web,redis-credentials,outbox",
];

const SOURCE: &str = concat!("version = \"", env!("CARGO_PKG_VERSION"), "\"");

/// Left out where the platform's library is missing.
const NATIVE: &str = "tls-native-tls";

/// C libraries whose build scripts are skipped, because `cargo check` links nothing.
const UNBUILT: [&str; 2] = ["rdkafka", "zstd"];

pub(super) fn check(packages: &[PathBuf]) -> Result<Outcome, Error> {
    let application = Application::new("features", &patches(packages, "../unpacked"))?;
    skip_c_libraries(&application)?;
    let has_openssl = setup::has_openssl();
    if !has_openssl {
        eprintln!("\nxtask: SKIPPED the feature {NATIVE}: there is no OpenSSL to build with");
    }
    let mut outcome = Outcome::Passed;
    for group in GROUPS {
        eprintln!("\nxtask: features: '{group}' alone");
        let features = group.split(',').filter(|feature| has_openssl || *feature != NATIVE);
        application.write("features", &format!("[dependencies]\n{}", idem(SOURCE, features)))?;
        outcome = outcome.and(&mut application.cargo(&["check", "--quiet"]))?;
    }
    Ok(outcome)
}

fn skip_c_libraries(application: &Application) -> Result<(), Error> {
    let host = Command::new("rustc").args(["--print", "host-tuple"]).output().map_err(failed)?.stdout;
    let host = String::from_utf8_lossy(&host);
    let overrides = UNBUILT.map(|library| format!("[target.{}.{library}]\nrustc-link-lib = []\n", host.trim()));
    let directory = application.0.join(".cargo");
    fs::create_dir(&directory)
        .and_then(|()| fs::write(directory.join("config.toml"), overrides.concat()))
        .map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_feature_is_checked_apart() {
        let manifest = include_str!("../../../Cargo.toml");
        let (_, features) = manifest.split_once("\n[features]\n").unwrap();
        let (features, _) = features.split_once("\n\n").unwrap();
        let defined = features.lines().filter_map(|line| line.split_once(" = [")).map(|(name, _)| name);
        // These come with those that need them.
        let others = ["redis", "tls-rustls"];
        let checked: Vec<_> = GROUPS.iter().flat_map(|line| line.split(',')).chain(others).collect();
        let missing: Vec<_> = defined.filter(|name| !checked.contains(name)).collect();
        assert!(missing.is_empty(), "not checked: {missing:?}");
    }
}
