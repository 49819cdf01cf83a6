//! Reads versions from the manifests and lock files that cargo generates.

use std::collections::{BTreeMap, BTreeSet};

use semver::VersionReq;
use serde::Deserialize;

use super::failed;
use crate::error::Error;

/// Crate names with their versions, which have three parts.
pub(super) type Versions = BTreeSet<(String, String)>;

/// A packaged manifest, or one of its `target` tables.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Manifest {
    dependencies: BTreeMap<String, Dependency>,
    build_dependencies: BTreeMap<String, Dependency>,
    target: BTreeMap<String, Manifest>,
}

#[derive(Deserialize)]
struct Dependency {
    version: String,
    package: Option<String>,
}

#[derive(Deserialize)]
struct Lock {
    package: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    #[serde(default)]
    dependencies: Vec<String>,
}

/// Returns the lower bound of each third-party dependency in a packaged manifest.
pub(super) fn lower_bounds(manifest: &str) -> Result<Versions, Error> {
    let manifest: Manifest = toml::from_str(manifest).map_err(failed)?;
    let tables = manifest.target.values().chain([&manifest]);
    let dependencies = tables.flat_map(|table| table.dependencies.iter().chain(&table.build_dependencies));
    let named = dependencies.map(|(key, it)| (it.package.as_ref().unwrap_or(key), &it.version));
    named.filter(|(name, _)| !is_idem(name)).map(|(name, range)| Ok((name.clone(), lowest(range)?))).collect()
}

/// Returns the version at which `range` starts.
fn lowest(range: &str) -> Result<String, Error> {
    let parsed = VersionReq::parse(range).map_err(failed)?;
    let first = parsed.comparators.first().ok_or_else(|| failed(format!("`{range}` has no lower bound")))?;
    Ok(format!("{}.{}.{}", first.major, first.minor.unwrap_or(0), first.patch.unwrap_or(0)))
}

/// Returns the packages of a lock file.
pub(super) fn locked(lock: &str) -> Result<Versions, Error> {
    Ok(packages(lock)?.into_iter().map(|package| (package.name, package.version)).collect())
}

/// Returns the third-party packages of a lock file that idem's crates depend on directly.
pub(super) fn direct(lock: &str) -> Result<Versions, Error> {
    let (ours, others): (Vec<_>, Vec<_>) = packages(lock)?.into_iter().partition(|package| is_idem(&package.name));
    let entries: BTreeSet<_> = ours.into_iter().flat_map(|package| package.dependencies).collect();
    // An entry has a version only if the name is ambiguous.
    let is_direct = |Package { name, version, .. }: &Package| {
        entries.contains(name) || entries.contains(&format!("{name} {version}"))
    };
    Ok(others.into_iter().filter(is_direct).map(|package| (package.name, package.version)).collect())
}

fn packages(lock: &str) -> Result<Vec<Package>, Error> {
    Ok(toml::from_str::<Lock>(lock).map_err(failed)?.package)
}

fn is_idem(name: &str) -> bool {
    name.starts_with("idem-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(versions: Result<Versions, Error>) -> Vec<String> {
        versions.unwrap().into_iter().map(|(name, version)| format!("{name} {version}")).collect()
    }

    #[test]
    fn bounds_are_those_of_the_libraries_third_party_dependencies() {
        let manifest = r#"[package]
version = "0.1.0"

[dependencies.a-09]
version = "0.9"
package = "a"

[dependencies.b]
version = ">=0.13.1, <0.15"

[dependencies.idem-core]
version = "=0.1.0"

[dev-dependencies.c]
version = "1"

[target.'cfg(unix)'.dependencies.d]
version = "1"
"#;
        assert_eq!(listed(lower_bounds(manifest)), ["a 0.9.0", "b 0.13.1", "d 1.0.0"]);
    }

    #[test]
    fn direct_dependencies_are_distinguished_from_transitive_ones() {
        let package = |name, version, dependencies: &[&str]| {
            let lines: Vec<_> = dependencies.iter().map(|entry| format!(" \"{entry}\",\n")).collect();
            format!("[[package]]\nname = \"{name}\"\nversion = \"{version}\"\ndependencies = [\n{}]\n", lines.concat())
        };
        let lock = [
            package("a", "1.2.3", &["b 1.0.0", "c"]),
            package("b", "1.0.0", &[]),
            package("b", "2.0.0", &[]),
            package("c", "1.0.0", &[]),
            package("idem-core", "0.1.0", &["a", "b 2.0.0"]),
            package("idem-rs", "0.1.0", &["idem-core"]),
        ];
        assert_eq!(listed(direct(&lock.concat())), ["a 1.2.3", "b 2.0.0"]);
    }
}
