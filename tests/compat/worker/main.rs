//! A service that is built against the current code, and against the previous release.
//!
//! For the previous release, each file in `previous/` replaces the file of the same name.

mod handlers;
mod http;
mod large;
mod nested;
mod orders;
mod protocol;
mod refund_protocol;
mod refunds;
mod serve;
mod steps;
mod streams;

fn main() {
    match &std::env::args().collect::<Vec<_>>()[..] {
        [_, url] => large::run(url),
        [_, url, ledger] => refunds::run(url, ledger),
        [_, url, order, warehouse] => steps::run(url, order, warehouse),
        _ => serve::run(),
    }
}
