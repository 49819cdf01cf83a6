//! `SqliteStore` on real files.
#![cfg(test)]

mod disk;
#[cfg(unix)]
mod files;
#[cfg(unix)]
mod integrations;
mod locks;
#[cfg(unix)]
mod processes;
mod records;
mod row_ids;
#[cfg_attr(not(unix), expect(dead_code, reason = "some helpers serve only the tests for Unix"))]
mod support;
