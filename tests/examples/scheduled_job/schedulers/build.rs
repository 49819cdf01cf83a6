//! Assembles programs from `examples/scheduled_job` and its variants, as a reader of the manual would.

use std::path::Path;
use std::{env, fs};

const SCHEDULE: &str = "\"0 30 2 * * *\"";
/// The line of `main` that starts the job.
const FOLLOW: &str = "tokio::spawn(follow(\"0 30 2 * * *\".parse()?, Utc, report));";

/// The changes for a job that runs every two seconds, and never overlaps.
const FREQUENT: [(&str, &str); 5] = [
    (SCHEDULE, "\"*/2 * * * * *\""),
    ("Duration::from_mins(10)", "Duration::from_secs(30)"),
    ("RETRY_DELAY: Duration = Duration::from_secs(30)", "RETRY_DELAY: Duration = Duration::from_secs(2)"),
    ("WAIT.saturating_add(TIME_LIMIT)", "Duration::from_secs(35)"),
    ("limited(send_report(tick))", "exclusively(\"reports\", || send_report(tick))"),
];
const LOCAL: [(&str, &str); 1] = [("chrono_tz::UTC", "chrono_tz::Europe::Berlin")];
const NOTE_TICKS: (&str, &str) = ("let began =", "crate::report::note(\"fired\", tick);\n    let began =");
/// These programs stop sooner than the example, and note each tick that they fire.
const OBSERVED: [(&str, &str); 2] = [("Duration::from_secs(15)", "Duration::from_secs(1)"), NOTE_TICKS];

fn main() {
    let program = read("scheduled_job/job.rs");
    let exclusive = read("scheduled_job/variants/exclusive.rs");
    let tokio_cron = read("scheduled_job/variants/tokio_cron.rs");

    let follow = FOLLOW.replace("Utc", "chrono_tz::UTC");
    let start_scheduler = format!("start_scheduler({SCHEDULE}, chrono_tz::UTC).await?;");
    let schedulers: [(&str, &str, &str); 3] = [
        ("own", &follow, ""),
        ("apalis_cron", &start_scheduler, &read("scheduled_job/variants/apalis_cron.rs")),
        ("tokio_cron", &start_scheduler, &tokio_cron),
    ];
    for (scheduler, start, addition) in schedulers {
        let daily = replace_all(&replace_all(&program, &OBSERVED), &[(FOLLOW, start)]) + addition;
        write(&format!("frequent_{scheduler}"), &(replace_all(&daily, &FREQUENT) + &exclusive));
        write(&format!("local_{scheduler}"), &replace_all(&daily, &LOCAL));
        write(&format!("daily_{scheduler}"), &daily);
    }
    write("simulated", &simulated(&program, &tokio_cron, &exclusive));

    let job = replace_all(&program, &[("limited(send_report(tick))", "send_invoices(tick)"), NOTE_TICKS]);
    write("batch_own", &(job + &read("scheduled_job/variants/batch.rs") + &read("recipes/batch.rs")));
}

fn read(example: &str) -> String {
    let path = format!("../../../../examples/{example}");
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(&path).expect(&path)
}

/// Returns the job's functions for a simulation, which gives each replica its own clock, tasks and token.
fn simulated(program: &str, tokio_cron: &str, exclusive: &str) -> String {
    let (functions, _) = program.split_once("#[tokio::main]").expect("the program has `main`");
    let token = "static STOP: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);";
    let source = replace_all(&format!("{functions}{exclusive}{tokio_cron}"), &[(token, "")]);
    source.replace("tokio::spawn(", "spawn(").replace("Utc::now()", "now()")
}

fn write(name: &str, source: &str) {
    let directory = env::var("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&directory).join(format!("{name}.rs")), source).expect("the directory is writable");
}

fn replace_all(source: &str, replacements: &[(&str, &str)]) -> String {
    replacements.iter().fold(source.to_owned(), |source, (old, new)| {
        assert_eq!(source.matches(old).count(), 1, "the program must contain `{old}` once");
        source.replace(old, new)
    })
}
