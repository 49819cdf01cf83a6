//! Simulates power cuts. Killing a server is not enough, because the page cache survives.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::{Builder, Error, RedisServer};

/// A disk that keeps only what `fdatasync` has covered. Requires Linux, `cc`, and Redis 7 or Valkey.
#[derive(Debug)]
pub struct Disk(TempDir);

impl Disk {
    /// Compiles the library that observes the server.
    pub fn new() -> Result<Self, Error> {
        let dir = TempDir::with_prefix("idem-disk-")?;
        compile(include_str!("disk.c"), dir.path())?;
        Ok(Self(dir))
    }

    /// Returns a builder for a server whose AOF is on this disk.
    pub fn server(&self) -> Builder {
        RedisServer::builder()
            .option("appendfsync", "everysec")
            .env("LD_PRELOAD", &self.0.path().join("disk.so").to_string_lossy())
            .env("IDEM_DISK_STALL", &self.0.path().join("stall").to_string_lossy())
    }

    /// Blocks every fsync from now on.
    pub fn stall(&self) -> Result<(), Error> {
        Ok(fs::write(self.0.path().join("stall"), "")?)
    }

    /// Kills `server`, discards what it has appended since its last fsync, and restarts it.
    pub fn cut_power(&self, server: &RedisServer) -> Result<(), Error> {
        server.kill()?;
        for entry in fs::read_dir(server.dir().join("appendonlydir"))? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with(".incr.aof") {
                let flushed = fs::metadata(path.with_extension("aof.flushed")).map_or(0, |marker| marker.len());
                File::options().write(true).open(path)?.set_len(flushed)?;
            }
        }
        server.restart()
    }
}

/// Compiles `source` into `disk.so` in `dir`, and returns that library's path.
pub(crate) fn compile(source: &str, dir: &Path) -> Result<PathBuf, Error> {
    fs::write(dir.join("disk.c"), source)?;
    let args = ["-shared", "-fPIC", "-o", "disk.so", "disk.c", "-ldl"];
    let compiled = Command::new("cc").args(args).current_dir(dir).output()?;
    if !compiled.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&compiled.stderr)).into());
    }
    Ok(dir.join("disk.so"))
}
