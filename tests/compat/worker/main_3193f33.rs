//! The worker, built against 3193f33. `deploys/previous.rs` installs this file as `main.rs`.

mod http;
mod orders;
mod protocol;
mod serve;
mod streams;

fn main() {
    serve::run(|_| panic!("this release has no overlap phase"));
}
