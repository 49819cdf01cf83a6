//! `SqliteStore` on real files.
#![cfg(test)]

mod disk;
mod files;
mod integrations;
mod locks;
mod processes;
mod records;
mod support;
