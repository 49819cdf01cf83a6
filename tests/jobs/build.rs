//! Assembles programs from the listings of the manual's page, as its reader would.

use std::path::Path;
use std::{env, fs};

const PAGE: &str = "../../docs/scheduled-jobs.md";

/// The constants of a job that runs every two seconds.
const FREQUENT: [(&str, &str); 5] = [
    ("\"0 30 2 * * *\"", "\"*/2 * * * * *\""),
    ("TimeDelta::days(1)", "TimeDelta::seconds(2)"),
    ("TimeDelta::minutes(150)", "TimeDelta::zero()"),
    ("Duration::from_secs(600)", "Duration::from_secs(30)"),
    ("RETRY_DELAY: Duration = Duration::from_secs(30)", "RETRY_DELAY: Duration = Duration::from_secs(2)"),
];
/// Every program stops sooner than the page's, and notes each tick that it fires.
const OBSERVED: [(&str, &str); 2] = [
    ("Duration::from_secs(15)", "Duration::from_secs(1)"),
    ("let tick = start + OFFSET;", "let tick = start + OFFSET;\n    crate::report::note(\"fired\", tick);"),
];

fn main() {
    println!("cargo::rerun-if-changed={PAGE}");
    let page = fs::read_to_string(PAGE).expect("the page exists").replace("\r\n", "\n");
    let listings: Vec<&str> =
        page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    let [program, apalis, exclusive, local_time] = listings[..] else { panic!("the page must have four listings") };

    let tokio_cron = replace_all(program, &OBSERVED);
    let apalis = replace_function(&tokio_cron, "async fn start_scheduler(", apalis);
    for (scheduler, daily) in [("tokio_cron", tokio_cron), ("apalis_cron", apalis)] {
        let frequent = replace_function(&replace_all(&daily, &FREQUENT), "#[idempotent(", exclusive);
        let local = replace_function(&daily, "fn wall_clock(", local_time)
            .replace("Tick<Utc>", "Tick<chrono_tz::Tz>")
            .replace(", Utc, fire", ", chrono_tz::Europe::Berlin, fire")
            .replace("with_timezone(Utc)", "with_timezone(chrono_tz::Europe::Berlin)");
        for (variant, source) in [("daily", daily), ("frequent", frequent), ("local", local)] {
            let directory = env::var("OUT_DIR").expect("cargo sets it");
            let file = Path::new(&directory).join(format!("{variant}_{scheduler}.rs"));
            fs::write(file, source).expect("the directory is writable");
        }
    }
}

fn replace_all(source: &str, replacements: &[(&str, &str)]) -> String {
    replacements.iter().fold(source.to_owned(), |source, (old, new)| {
        assert_eq!(source.matches(old).count(), 1, "the program must contain `{old}` once");
        source.replace(old, new)
    })
}

/// Replaces the function that begins with `start`.
fn replace_function(source: &str, start: &str, new: &str) -> String {
    let (before, rest) = source.split_once(start).expect("the program has the function");
    let (_, after) = rest.split_once("\n}\n").expect("the function ends");
    format!("{before}{new}{after}")
}
