//! One replica of a scheduled job. Its argument names one of the programs that `build.rs` has assembled.

mod report;

use std::{env, io, process, thread};

macro_rules! programs {
    ($($name:ident),*) => {
        $(#[allow(dead_code, reason = "another scheduler replaces `follow`")]
        mod $name {
            use crate::report::*;

            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));

            pub(super) fn start() -> anyhow::Result<()> {
                main()
            }
        })*

        fn start(name: &str) -> anyhow::Result<()> {
            match name {
                $(stringify!($name) => $name::start(),)*
                _ => anyhow::bail!("there is no program {name:?}"),
            }
        }
    };
}

programs!(
    batch_own,
    daily_own,
    daily_tokio_cron,
    daily_apalis_cron,
    frequent_own,
    frequent_tokio_cron,
    frequent_apalis_cron,
    local_own,
    local_tokio_cron,
    local_apalis_cron
);

fn main() -> anyhow::Result<()> {
    // The test holds the other end, so that no replica outlives it.
    thread::spawn(|| {
        let _ = io::stdin().read_line(&mut String::new());
        process::exit(1);
    });
    start(&env::args().nth(1).unwrap_or_default())
}
