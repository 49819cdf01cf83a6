//! Checks that there are no import cycles, so that a crate can be read from the bottom up without knowing its higher
//! layers.
//!
//! Sibling modules must not depend on each other in a cycle, either directly or through a third module. A module and
//! its submodules count as one node: `call.rs` and `call/claim.rs` may use each other, and all other modules see them
//! as `call`.

mod crates;
mod cycles;
mod paths;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crates::Crate;
use cycles::cycles;
use serde_json::Value;

/// Returns the root file of every library and binary in the workspace, except those of `tests/compat`.
fn workspace_roots() -> Vec<PathBuf> {
    let arguments = ["metadata", "--format-version=1", "--no-deps", "--offline"];
    let output = Command::new(env!("CARGO")).args(arguments).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let packages = metadata["packages"].as_array().expect("packages").iter();
    packages
        .filter(|package| package["name"] != "compat")
        .flat_map(|package| package["targets"].as_array().expect("targets"))
        .filter(|target| !matches!(target["kind"][0].as_str(), Some("test" | "example" | "bench" | "custom-build")))
        .map(|target| target["src_path"].as_str().expect("a path").into())
        .collect()
}

fn read(root: &Path) -> Crate {
    let path = |file: &Path| if file == Path::new("lib.rs") { root.to_owned() } else { root.with_file_name(file) };
    Crate::read(&|file| fs::read_to_string(path(file)).ok())
}

#[test]
fn modules_have_no_import_cycles() {
    let roots = workspace_roots();
    assert!(roots.iter().any(|root| root.ends_with("idem-http/src/lib.rs")), "{roots:?}");
    assert!(roots.iter().any(|root| root.ends_with("dev/bench/src/main.rs")), "{roots:?}");
    let mut found = Vec::new();
    for root in roots {
        found.extend(cycles(&read(&root)).iter().map(|cycle| format!("{}: {cycle}", root.display())));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Returns the cycles in a crate that consists of `files`.
fn cycles_in(files: &[(&str, &str)]) -> Vec<String> {
    let read = |file: &Path| files.iter().find(|(name, _)| Path::new(name) == file).map(|(_, text)| (*text).to_owned());
    cycles(&Crate::read(&read))
}

#[test]
fn a_cycle_is_found_however_it_is_written() {
    let lib = "mod a; mod b; mod c; pub use c::C;";
    let c = "pub struct C;";
    for (a, b) in [
        ("use crate::b::B;", "use crate::a::A;"),
        ("use super::b::{self, B as Other};", "fn f() { use crate::a::*; }"),
        ("fn f(b: &crate::b::B) {}", "fn f() { assert!(super::a::A == 1); }"),
        ("use crate::b; fn f() { b::g(); }", "use crate::{c::C, a as other};"),
    ] {
        let found = cycles_in(&[("lib.rs", lib), ("a.rs", a), ("b.rs", b), ("c.rs", c)]);
        assert_eq!(found.len(), 1, "{a} {b}");
        assert!(found[0].starts_with("a, b\n"), "{}", found[0]);
    }
    // This cycle passes through a third module, and through a name that the crate root re-exports.
    let found =
        cycles_in(&[("lib.rs", lib), ("a.rs", "use crate::b;"), ("b.rs", "use crate::C;"), ("c.rs", "use crate::a;")]);
    assert_eq!(found, ["a, b, c\n  a -> b: crate::b\n  b -> c: crate::C\n  c -> a: crate::a"]);
}

#[test]
fn a_module_and_its_submodules_count_as_one_node() {
    let lib = "mod a; mod b;";
    let inside = [("lib.rs", lib), ("a.rs", "mod x; mod y; use x::X;"), ("a/x.rs", "use super::A; use crate::b;")];
    let with = |y, b| cycles_in(&[&inside[..], &[("a/y.rs", y), ("b.rs", b)]].concat());
    assert_eq!(with("use super::x;", ""), [""; 0]);
    assert_eq!(with("", "use crate::a::y;"), ["a, b\n  a -> b: crate::b\n  b -> a: crate::a::y"]);

    let siblings =
        [("lib.rs", "mod a;"), ("a.rs", "mod x; mod y;"), ("a/x.rs", "use super::y;"), ("a/y.rs", "use super::x;")];
    assert_eq!(cycles_in(&siblings), ["a::x, a::y\n  a::x -> a::y: super::y\n  a::y -> a::x: super::x"]);
}

#[test]
fn imports_in_test_code_are_ignored() {
    let lib = "mod a; mod b;";
    let b = "#[cfg(test)] mod tests { use crate::a; } #[cfg(test)] use crate::a; #[test] fn f() { crate::a::f(); }";
    assert_eq!(cycles_in(&[("lib.rs", lib), ("a.rs", "use crate::b;"), ("b.rs", b)]), [""; 0]);
}

#[test]
fn a_path_attribute_is_followed() {
    let lib = r#"#[path = "x"] mod a { mod inner; } #[path = "y.rs"] mod b;"#;
    assert_eq!(cycles_in(&[("lib.rs", lib), ("x/inner.rs", "use crate::b;"), ("y.rs", "use crate::a;")]).len(), 1);
}
