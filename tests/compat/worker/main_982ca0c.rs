//! The worker, built against 982ca0c. `deploys/previous.rs` installs this file as `main.rs`.

mod http;
mod orders;
mod protocol;
mod serve;
mod streams;

fn main() {
    serve::run(idem::Fallback::overlap);
}
