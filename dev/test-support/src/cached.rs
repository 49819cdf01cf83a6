//! Directories under `target` that later runs reuse.

use std::path::Path;
use std::{fs, io};

/// Returns `true` if `dir` holds finished work, as the file `marker` in it shows. Otherwise, removes `dir`, so that
/// the work can start again.
///
/// The directory alone proves nothing, because a build cache can delete its files and keep its subdirectories.
pub fn reuse_or_remove(dir: &Path, marker: &str) -> io::Result<bool> {
    // This comes first, so that a directory that another thread is just renaming into place is never removed.
    if !dir.exists() {
        return Ok(false);
    }
    if dir.join(marker).is_file() {
        return Ok(true);
    }
    match fs::remove_dir_all(dir) {
        // If it is gone, another thread has removed it.
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(false),
    }
}
