//! What the commands need of the machine: found where it is, else installed where that is possible.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use rustix::process::geteuid;
use test_support::{find_program, postgres, prometheus, redis_server};

use crate::cargo::status;
use crate::conda;
use crate::error::Error;

/// Installs Debian packages without letting them start a service. Run as `sh -c <script> sh <package>…`.
const INSTALL: &str = include_str!("install.sh");

/// The `redis-server` of this machine, installed first if need be.
pub(crate) fn redis_server() -> Result<PathBuf, Error> {
    or_from_conda(find_or_install("redis-server", "redis-server", redis_server::find), "redis-server=8.8")
}

/// The `postgres` of this machine, installed first if need be.
pub(crate) fn postgres() -> Result<PathBuf, Error> {
    or_from_conda(find_or_install("postgres", "postgresql", postgres::find), "postgresql=18")
}

/// Finds or installs `prometheus`. conda-forge's lacks `promtool`, so with that one, the tests of the alerts are skipped.
pub(crate) fn prometheus() -> Result<PathBuf, Error> {
    or_from_conda(find_or_install("prometheus", "prometheus", prometheus::find), "prometheus=2.34")
}

/// Finds or installs the clients that tests run: `curl` sends requests, and `openssl` creates certificates.
pub(crate) fn clients() -> Result<(), Error> {
    ["curl", "openssl"].into_iter().try_for_each(|name| find_or_install(name, name, || find_program(name)).map(drop))
}

/// Finds or installs the tools that compile librdkafka.
pub(crate) fn build_tools() -> Result<PathBuf, Error> {
    find_or_install("make or c++", "build-essential", || find_program("make").and(find_program("c++")))
}

/// Finds or installs what the CLI's broker features need to link with OpenSSL.
pub(crate) fn openssl_headers() -> Result<PathBuf, Error> {
    let pkg_config = find_or_install("pkg-config", "pkg-config", || find_program("pkg-config"))?;
    find_or_install("OpenSSL's headers", "libssl-dev", || has_openssl().then(|| pkg_config.clone()))
}

/// Finds or installs a JDK. Kafka needs only a runtime, but a test runs a Java producer from source.
pub(crate) fn jdk() -> Result<PathBuf, Error> {
    find_or_install("javac", "default-jdk-headless", || find_program("javac"))
}

/// Finds or installs Maven.
pub(crate) fn maven() -> Result<PathBuf, Error> {
    find_or_install("mvn", "maven", || find_program("mvn"))
}

/// Finds or installs twemproxy.
pub(crate) fn twemproxy() -> Result<PathBuf, Error> {
    find_or_install("nutcracker", "nutcracker", || find_program("nutcracker"))
}

/// Finds or installs pgbouncer.
pub(crate) fn pgbouncer() -> Result<PathBuf, Error> {
    find_or_install("pgbouncer", "pgbouncer", postgres::PgBouncer::find)
}

/// A browser that draws without a screen, installed first if need be.
pub(crate) fn chromium() -> Result<PathBuf, Error> {
    find_or_install("chromium", "chromium", test_support::chromium::find)
}

/// Finds or installs a Python that can create a virtual environment with pip.
pub(crate) fn python() -> Result<PathBuf, Error> {
    let has_pip = |python: &PathBuf| {
        Command::new(python).args(["-c", "import ensurepip"]).output().is_ok_and(|output| output.status.success())
    };
    find_or_install("python3 with venv", "python3-venv", || find_program("python3").filter(has_pip))
}

/// Finds or installs valgrind.
pub(crate) fn valgrind() -> Result<PathBuf, Error> {
    find_or_install("valgrind", "valgrind", || find_program("valgrind"))
}

/// The Lua linter, installed first if need be.
pub(crate) fn luacheck() -> Result<PathBuf, Error> {
    find_or_install("luacheck", "lua-check", || find_program("luacheck"))
}

/// The sources of locales, installed first if need be: a test makes one, to see that a server's own order of text is
/// not relied upon.
pub(crate) fn locales() -> Result<PathBuf, Error> {
    let sources = PathBuf::from("/usr/share/i18n/locales/en_US");
    find_or_install("the locale en_US", "locales", || sources.exists().then(|| sources.clone()))
}

fn find_or_install(
    program: &'static str,
    package: &'static str,
    find: impl Fn() -> Option<PathBuf>,
) -> Result<PathBuf, Error> {
    // Steps can run concurrently, and the first installer to finish would let the other one start its services.
    static INSTALLING: Mutex<()> = Mutex::new(());
    let _installing = INSTALLING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(found) = find() {
        return Ok(found);
    }
    if find_program("apt-get").is_some() {
        eprintln!("xtask: {program} is missing; it comes with the Debian package {package}");
    }
    if let Some(mut installer) = installer(geteuid().is_root(), find_program, ask_for_sudo) {
        eprintln!("xtask: installing {package} with apt-get");
        // Only what is there afterwards counts, whatever the installer says.
        status(installer.args(["-c", INSTALL, "sh", package]).stdin(Stdio::null()))?;
    }
    find().ok_or(Error::Missing { program, package })
}

/// Takes a missing server from conda-forge, which needs no root, if micromamba is present.
fn or_from_conda(found: Result<PathBuf, Error>, package: &'static str) -> Result<PathBuf, Error> {
    match found {
        Err(Error::Missing { program, .. }) if find_program("micromamba").is_some() => {
            Ok(conda::prefix(package)?.join("bin").join(program))
        }
        found => found,
    }
}

/// Returns a root shell for the install script, unless apt-get or sudo is missing or the user declines.
fn installer(
    is_root: bool,
    find: impl Fn(&str) -> Option<PathBuf>,
    ask: impl FnOnce() -> Option<bool>,
) -> Option<Command> {
    find("apt-get")?;
    if is_root {
        return Some(Command::new("sh"));
    }
    let mut command = Command::new(find("sudo")?);
    match ask() {
        Some(true) => command.arg("sh"),
        Some(false) => return None,
        None => command.args(["--non-interactive", "sh"]),
    };
    Some(command)
}

/// Asks for permission on the terminal. Returns `None` in an unattended run.
fn ask_for_sudo() -> Option<bool> {
    if is_set("CI") || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return None;
    }
    eprint!("xtask: install it with `sudo apt-get install`? [y/N] ");
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    Some(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Whether there is an OpenSSL to build with.
pub(crate) fn has_openssl() -> bool {
    has_library("openssl")
}

/// Whether `pkg-config` finds the system's library `name`.
pub(crate) fn has_library(name: &str) -> bool {
    Command::new("pkg-config").args(["--exists", name]).status().is_ok_and(|found| found.success())
}

/// Whether the variable names something, as opposed to being unset or empty.
pub(crate) fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine that has just these programs.
    fn with(programs: &'static [&'static str]) -> impl Fn(&str) -> Option<PathBuf> {
        move |name| programs.contains(&name).then(|| PathBuf::from(name))
    }

    #[test]
    fn root_needs_apt_get_only() {
        let installer = installer(true, with(&["apt-get"]), || Some(false)).unwrap();
        assert_eq!(installer.get_program(), "sh");
    }

    #[test]
    fn a_non_root_user_installs_through_sudo() {
        let installer = installer(false, with(&["apt-get", "sudo"]), || Some(true)).unwrap();
        assert_eq!(installer.get_program(), "sudo");
        assert!(installer.get_args().eq(["sh"]));
    }

    #[test]
    fn sudo_needs_consent_and_never_prompts_in_an_unattended_run() {
        let answering = |answer| installer(false, with(&["apt-get", "sudo"]), || answer);
        assert!(answering(Some(false)).is_none());
        assert!(answering(None).unwrap().get_args().eq(["--non-interactive", "sh"]));
    }

    #[test]
    fn there_is_no_installer_without_apt_get_or_a_required_sudo() {
        assert!(installer(false, with(&["apt-get"]), || None).is_none());
        assert!(installer(true, with(&["sudo"]), || None).is_none());
    }

    #[test]
    fn an_existing_program_is_not_installed() {
        let found = find_or_install("sh", "no-such-package", || find_program("sh"));
        assert_eq!(found.unwrap(), find_program("sh").unwrap());
    }
}
