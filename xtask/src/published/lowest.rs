//! Compiles the packages with the lowest dependency versions that their manifests allow.
//!
//! `-Z direct-minimal-versions` cannot do this: it resolves all features together and fails unless each of our bounds
//! is as high as that of every other crate in the graph. Here, another crate may raise a version in one group of
//! features, as long as some group compiles with the bound itself.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::versions::{self, Versions};
use super::{APART, Application, failed, idem, patches};
use crate::cargo::{self, Outcome};
use crate::error::Error;
use crate::{readme, setup};

const SOURCE: &str = concat!("version = \"", env!("CARGO_PKG_VERSION"), "\"");

/// Left out where the platform's library is missing.
const NATIVE: &str = "tls-native-tls";

/// C libraries whose build scripts are skipped, because `cargo check` links nothing.
const UNBUILT: [&str; 2] = ["rdkafka", "zstd"];

/// Every feature of `syn` that some macro uses, so that groups with the same versions share `syn` and the macros.
/// README's program is built without this, so idem's own macros must still ask for what they need.
const SYN: &str = r#"[build-dependencies]
syn-2 = { package = "syn", version = "2", features = ["full", "extra-traits", "fold", "visit", "visit-mut"] }
syn-3 = { package = "syn", version = "3", features = ["full", "extra-traits", "fold", "visit", "visit-mut"] }
"#;

pub(super) fn check(packages: &[PathBuf], bounds: &Versions) -> Result<Outcome, Error> {
    let mut unproven = bounds.clone();
    let patches = patches(packages, "../unpacked");
    let has_openssl = setup::has_openssl();
    if !has_openssl {
        eprintln!("\nxtask: SKIPPED the feature {NATIVE}: there is no OpenSSL to build with");
    }
    for (index, group) in APART.into_iter().enumerate() {
        eprintln!("\nxtask: lowest: the features '{group}' alone, with the lowest versions");
        let application = Application::new(&format!("lowest-{index}"), &patches)?;
        let enable = |without: Option<&str>| {
            let features = group.split(',').filter(|feature| Some(*feature) != without);
            application.write("features", &format!("[dependencies]\n{}\n{SYN}", idem(SOURCE, features)))
        };
        enable(None)?;
        lock_lowest(&application, &mut unproven)?;
        // Only after resolving, or the bounds of a skipped feature would fail the check.
        enable((!has_openssl).then_some(NATIVE))?;
        skip_c_libraries(&application)?;
        let compiled = cargo::check(&mut application.cargo(&["check", "--quiet", "--package", "features"]))?;
        if compiled != Outcome::Passed {
            return Ok(compiled);
        }
    }
    eprintln!("\nxtask: lowest: README's program, with the lowest versions");
    let application = Application::new("lowest-readme", &patches)?;
    readme::write_project(&application.member("readme"), SOURCE).map_err(failed)?;
    lock_lowest(&application, &mut unproven)?;
    if !unproven.is_empty() {
        return Err(failed(format!(
            "no group of features resolves to the lower bounds {unproven:?}; if the version exists, move \
             the feature that forces a higher one to another group"
        )));
    }
    readme::run_program(&mut application.cargo(&["run", "--quiet", "--package", "readme"]))
}

/// Locks idem's direct dependencies to the lowest versions that resolve together, and removes those from `unproven`.
/// All other crates get recent versions, because their bounds are not ours to test.
fn lock_lowest(application: &Application, unproven: &mut Versions) -> Result<(), Error> {
    let lowest = versions::direct(&application.resolve(&["-Z", "minimal-versions"])?)?;
    let pins = lowest.iter().enumerate().map(|(index, (name, version))| {
        format!("pin-{index} = {{ package = \"{name}\", version = \"={version}\", default-features = false }}\n")
    });
    application.write("pins", &format!("[dependencies]\n{}", pins.collect::<String>()))?;
    let pinned = versions::direct(&application.resolve(&[])?)?;
    fs::remove_dir_all(application.member("pins")).map_err(failed)?;
    // The resolver can miss a bound: it takes the first solution, and no pin holds a range that spans major versions.
    for (name, bound) in unproven.difference(&pinned) {
        // Two of idem's crates can have different bounds for one dependency, so keep a version that proves the other.
        if let Some((_, version)) = pinned.difference(unproven).find(|(other, _)| other == name) {
            // This fails and changes nothing if the group needs a higher version.
            application
                .cargo(&["update", &format!("{name}@{version}"), "--precise", bound])
                .output()
                .map_err(failed)?;
        }
    }
    let locked = versions::direct(&application.lock()?)?;
    unproven.retain(|bound| !locked.contains(bound));
    Ok(())
}

/// Makes the packages depend on each other as if they were published.
fn skip_c_libraries(application: &Application) -> Result<(), Error> {
    let host = Command::new("rustc").args(["--print", "host-tuple"]).output().map_err(failed)?.stdout;
    let host = String::from_utf8_lossy(&host);
    let overrides = UNBUILT.map(|library| format!("[target.{}.{library}]\nrustc-link-lib = []\n", host.trim()));
    let directory = application.0.join(".cargo");
    fs::create_dir(&directory)
        .and_then(|()| fs::write(directory.join("config.toml"), overrides.concat()))
        .map_err(failed)
}
