//! The worker, built against the current code.

mod http;
mod orders;
mod protocol;
mod serve;
mod streams;

fn main() {
    serve::run(idem::Fallback::overlap);
}
