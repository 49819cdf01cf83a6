//! Writes the variants that a reader makes by editing an example's text, so that the tests can include them.

mod payment;
mod scheduled_job;

use std::path::Path;
use std::{env, fs};

fn main() {
    payment::write_variants();
    scheduled_job::write_variants();
}

/// Returns the text of a file in `examples/`.
fn read(file: &str) -> String {
    let path = format!("../../examples/{file}");
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn write(variant: &str, source: &str) {
    let directory = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&directory).join(format!("{variant}.rs")), source).expect("a writable directory");
}
