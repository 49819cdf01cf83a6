//! Adds the features `sqlite-bundled` and `sqlite-system` to applications that already have a SQLite driver.
//!
//! A program can link only one version of libsqlite3-sys, so idem has to accept whichever the application's driver needs.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Application, failed, idem, repository};
use crate::cargo::{self, Outcome};
use crate::error::Error;
use crate::readme::write_package;
use crate::setup;

/// The ends of idem's range. The second fails once rusqlite has a version above it. `extra_check`, which `bundled-full`
/// can enable, makes rusqlite reject statements that it otherwise accepts.
const ENDS: [&str; 2] = [
    r#"rusqlite = { version = "=0.40.2", features = ["extra_check"] }"#,
    r#"rusqlite = { version = "*", features = ["extra_check"] }"#,
];

const OTHERS: [&str; 3] = [
    r#"sqlx = { version = "0.9", features = ["sqlite"] }"#,
    r#"diesel = { version = "2", features = ["sqlite"] }"#,
    r#"sea-orm = { version = "2", features = ["sqlx-sqlite"] }"#,
];

/// A driver that conflicts with the feature, and must still resolve without it.
const TOO_OLD: &str = r#"rusqlite = "0.39""#;

const PROGRAM: &str = r#"
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    for result in [1, 2] {
        let engine = idem::Engine::new(idem::SqliteStore::open("idem.db")?);
        engine.ready().await?;
        let call = engine.operation("n").key("k").run(async |_| Ok::<u8, idem::Error>(result));
        assert_eq!(call.await?, 1);
    }
    println!("ran on SQLite {}", rusqlite::version());
    Ok(())
}
"#;

/// The program's own function takes precedence over that of the shared library.
const OUTDATED_PROGRAM: &str = r#"
#[unsafe(no_mangle)]
extern "C" fn sqlite3_libversion_number() -> i32 {
    3_016_001
}

fn main() {
    let error = idem::SqliteStore::open("outdated.db").unwrap_err().to_string();
    assert!(error.contains("idem needs SQLite 3.16.2"), "{error}");
    assert!(!std::path::Path::new("outdated.db").exists());
}
"#;

const TOKIO: &str = r#"tokio = { version = "1", features = ["macros", "rt"] }"#;

pub(crate) fn check() -> Result<Outcome, Error> {
    let source = format!("git = {:?}", repository()?);
    let [bundled, system] = ["sqlite-bundled", "sqlite-system"].map(|feature| idem(&source, [feature].into_iter()));
    add(TOO_OLD, &idem(&source, ["default"].into_iter()), PROGRAM)?;
    for driver in OTHERS {
        add(driver, &bundled, PROGRAM)?;
    }
    if !is_bundled(&add(ENDS[0], &bundled, PROGRAM)?)? || is_bundled(&add(ENDS[0], &system, PROGRAM)?)? {
        return Err(failed("`sqlite-bundled` must select the bundled SQLite, and `sqlite-system` must not"));
    }
    let mut runs = ENDS.map(|driver| (driver, &bundled, PROGRAM)).to_vec();
    if setup::has_library("sqlite3") {
        // The newest rusqlite needs a later library than many systems have.
        runs.extend([PROGRAM, OUTDATED_PROGRAM].map(|program| (ENDS[0], &system, program)));
    } else {
        eprintln!("\nxtask: SKIPPED running with the feature sqlite-system: there is no SQLite to link with");
    }
    for (driver, idem, program) in runs {
        let ran = cargo::check(&mut add(driver, idem, program)?.cargo(&["run", "--quiet", "--locked"]))?;
        if ran != Outcome::Passed {
            return Ok(ran);
        }
    }
    Ok(Outcome::Passed)
}

/// Returns whether the application compiles SQLite, which changes the defaults of its own database.
fn is_bundled(application: &Application) -> Result<bool, Error> {
    let mut tree = application.cargo(&["tree", "--package", "libsqlite3-sys", "--depth", "0", "--format", "{f}"]);
    let output = tree.output().map_err(failed)?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().split(',').any(|feature| feature == "bundled"))
}

/// Adds `idem` to an application that has `driver`, both without a lock file and with one, whose versions must stay.
fn add(driver: &str, idem: &str, program: &str) -> Result<Application, Error> {
    eprintln!("\nxtask: sqlite: adding idem beside {driver}");
    let application = Application::new("sqlite", "")?;
    let write = |idem: &str| {
        let manifest =
            format!("[package]\nname = \"service\"\nedition = \"2024\"\n[dependencies]\n{TOKIO}\n{driver}\n{idem}");
        write_package(&application.member("service"), &manifest, program).map_err(failed)
    };
    write(idem)?;
    application.resolve()?;

    write("")?;
    let before = locked(&application.resolve()?)?;
    write(idem)?;
    let added = cargo::check(&mut application.cargo(&["update", "--quiet", "--workspace"]))?;
    let after = locked(&application.lock()?)?;
    let rusqlites = after.iter().filter(|package| package.name == "rusqlite").count();
    if added != Outcome::Passed || !before.is_subset(&after) || rusqlites > 1 {
        return Err(failed(format!("idem does not accept the SQLite of `{driver}`; widen its range of rusqlite")));
    }
    Ok(application)
}

#[derive(Deserialize)]
struct Lock {
    package: BTreeSet<Package>,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Package {
    name: String,
    version: String,
}

fn locked(lock: &str) -> Result<BTreeSet<Package>, Error> {
    Ok(toml::from_str::<Lock>(lock).map_err(failed)?.package)
}
