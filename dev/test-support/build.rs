//! Stops the build with one sentence where the private servers cannot run. xtask and the examples depend on this crate.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!("cargo::error=idem's own commands, examples and server tests need Linux, macOS or WSL.");
    }
}
