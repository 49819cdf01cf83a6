//! Keeps a pristine data directory, because copying one takes a tenth of the time that `initdb` does.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use rustix::process::geteuid;
use tempfile::TempDir;

use crate::{Error, reuse_or_remove, target};

/// Creates the data directory `data` for the server `program`: as a copy of its template, or else with `initdb`.
pub(super) fn copy_or_create(
    program: &Path,
    data: &Path,
    initdb: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let template = path(program)?;
    if reuse_or_remove(&template, "PG_VERSION")? {
        return Ok(copy(&template, data)?);
    }
    initdb()?;
    // Another test may save its template first, or the directory may be read-only. This server needs neither.
    let _ = save(data, &template);
    Ok(())
}

/// Returns where the template belongs: in cargo's target directory, so that `cargo clean` removes it. Each installation
/// of Postgres has its own, and so does each user, who must own the copies.
fn path(program: &Path) -> io::Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    program.canonicalize()?.hash(&mut hasher);
    program.metadata()?.modified()?.hash(&mut hasher);
    geteuid().as_raw().hash(&mut hasher);
    Ok(target::directory().join(format!("postgres-template-{:016x}", hasher.finish())))
}

/// Saves the template atomically, so that no test sees a part of it.
fn save(data: &Path, template: &Path) -> io::Result<()> {
    let partial = TempDir::new_in(template.with_file_name(""))?;
    let copied = partial.path().join("data");
    copy(data, &copied)?;
    fs::rename(copied, template)
}

/// Copies a directory with its owner and permissions, both of which Postgres checks.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let output = Command::new("cp").arg("-Rp").arg(from).arg(to).output()?;
    if output.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&output.stderr))) }
}
