//! Reads versions from the manifests and lock files that cargo generates.

use std::collections::BTreeSet;

/// Crate names with their versions, which have three parts.
pub(super) type Versions = BTreeSet<(String, String)>;

/// Returns the lower bound of each third-party dependency in a packaged manifest, which has a table for each.
pub(super) fn lower_bounds(manifest: &str) -> Versions {
    let bound = |table: &str| {
        let (path, key) = table.split_once("]\n")?.0.rsplit_once('.')?;
        let name = value(table, "package").unwrap_or(key);
        if !path.ends_with("dependencies") || path.ends_with("dev-dependencies") || is_idem(name) {
            return None;
        }
        let lowest = value(table, "version")?.split(',').next()?.trim_start_matches(['>', '=', '^', '~', ' ']);
        let parts: Vec<_> = lowest.split('.').chain(["0", "0"]).take(3).collect();
        Some((name.to_owned(), parts.join(".")))
    };
    manifest.split("\n[").filter_map(bound).collect()
}

/// Returns the packages of a lock file.
pub(super) fn locked(lock: &str) -> Versions {
    let package = |table| Some((value(table, "name")?.to_owned(), value(table, "version")?.to_owned()));
    lock.split("[[package]]").filter_map(package).collect()
}

/// Returns the third-party packages of a lock file that idem's crates depend on directly.
pub(super) fn direct(lock: &str) -> Versions {
    let tables = lock.split("[[package]]").filter(|table| value(table, "name").is_some_and(is_idem));
    let lines = tables.flat_map(str::lines);
    let entries: Vec<_> = lines.filter_map(|line| line.strip_prefix(" \"")?.strip_suffix("\",")).collect();
    // An entry has a version only if the name is ambiguous.
    let is_direct = |(name, version): &(String, String)| {
        entries.iter().any(|entry| entry == name || entry.split_once(' ') == Some((name, version)))
    };
    locked(lock).into_iter().filter(|package| !is_idem(&package.0) && is_direct(package)).collect()
}

fn is_idem(name: &str) -> bool {
    name.starts_with("idem-")
}

fn value<'a>(table: &'a str, key: &str) -> Option<&'a str> {
    table.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \"")?.strip_suffix('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(versions: Versions) -> Vec<String> {
        versions.into_iter().map(|(name, version)| format!("{name} {version}")).collect()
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
