//! Coverage tools see the body of an annotated function.
//!
//! The test reads the counters from the compiler's MIR, because llvm-cov would have to match the compiler's version.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCE: &str = "tests/ui/covered.rs";

/// Returns a command that prints the MIR of a library that depends on the build of idem at `idem`.
fn rustc(idem: &Path, edition: &str) -> Command {
    let mut rustc = Command::new("rustc");
    rustc.args(["--crate-type=lib", "--emit=mir=-", "--edition", edition, "--out-dir", env!("CARGO_TARGET_TMPDIR")]);
    rustc.args(outputs("").iter().map(|directory| format!("-Ldependency={}", directory.display())));
    rustc.arg(format!("--extern=idem={}", idem.display()));
    rustc
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Returns the output directory of every build of the packages whose names start with `prefix`.
fn outputs(prefix: &str) -> Vec<PathBuf> {
    let packages = entries(&test_support::target::directory().join("build"));
    let packages = packages.filter(|package| package.file_name().to_string_lossy().starts_with(prefix));
    packages.flat_map(|package| entries(&package.path())).map(|build| build.path().join("out")).collect()
}

/// Returns the latest usable build of idem. Running cargo would build every dependency again.
fn find_idem() -> PathBuf {
    let files = outputs("idem-rs").into_iter().flat_map(|directory| entries(&directory));
    let named = files.filter(|file| file.file_name().to_string_lossy().starts_with("libidem-"));
    let mut builds: Vec<_> = named.map(|file| file.path()).collect();
    builds.retain(|path| path.extension().is_some_and(|extension| extension == "rlib"));
    builds.retain(|path| is_from_this_checkout(path));
    builds.sort_by_cached_key(|path| path.metadata().and_then(|metadata| metadata.modified()).ok());

    // Skip the builds of other compilers, and those without the attribute.
    let probe = Path::new(env!("CARGO_TARGET_TMPDIR")).join("uses_idem.rs");
    fs::write(&probe, "pub use idem::idempotent;").expect("a writable directory");
    let is_usable = |idem: &PathBuf| rustc(idem, "2024").arg(&probe).output().expect("rustc").status.success();
    builds.into_iter().rfind(is_usable).expect("a build of idem")
}

/// The deploy tests build earlier releases into the same directory. A library holds the paths of its source files.
fn is_from_this_checkout(library: &Path) -> bool {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace");
    let source = root.join("src").join("lib.rs");
    let contents = fs::read(library).expect("a readable library");
    String::from_utf8_lossy(&contents).contains(&*source.to_string_lossy())
}

#[test]
fn every_branch_of_a_body_has_a_coverage_counter_in_both_editions() {
    let source = fs::read_to_string(SOURCE).unwrap();
    let idem = find_idem();
    for edition in ["2021", "2024"] {
        let output = rustc(&idem, edition).args(["-Cinstrument-coverage", SOURCE]).output().unwrap();
        assert!(output.status.success(), "edition {edition}: {}", String::from_utf8_lossy(&output.stderr));
        let mir = String::from_utf8(output.stdout).unwrap();
        let counters: String = mir.lines().filter(|line| line.trim_start().starts_with("coverage ")).collect();
        let marked = (1..).zip(source.lines()).filter(|(_, line)| line.ends_with("// counted"));
        let missing: Vec<_> = marked.filter(|(number, _)| !counters.contains(&format!("{SOURCE}:{number}:"))).collect();
        assert!(missing.is_empty(), "edition {edition}: {missing:?}");
    }
}
