//! Assembles programs from the listings of the manual's page, as its reader would.

use std::path::Path;
use std::{env, fs};

const PAGE: &str = "../../docs/scheduled-jobs.md";

const SCHEDULE: &str = "\"0 30 2 * * *\"";
/// The line of `main` that starts the job.
const FOLLOW: &str = "tokio::spawn(follow(\"0 30 2 * * *\".parse()?, Utc, report));";

/// The changes for a job that runs every two seconds, and never overlaps.
const FREQUENT: [(&str, &str); 5] = [
    (SCHEDULE, "\"*/2 * * * * *\""),
    ("Duration::from_secs(600)", "Duration::from_secs(30)"),
    ("RETRY_DELAY: Duration = Duration::from_secs(30)", "RETRY_DELAY: Duration = Duration::from_secs(2)"),
    ("Duration::from_secs(3600)", "Duration::from_secs(35)"),
    ("limited(send_report(tick))", "exclusively(\"reports\", || send_report(tick))"),
];
const LOCAL: [(&str, &str); 1] = [("let zone = Utc;", "let zone = chrono_tz::Europe::Berlin;")];
/// Every program stops sooner than the page's, and notes each tick that it fires.
const OBSERVED: [(&str, &str); 2] = [
    ("Duration::from_secs(15)", "Duration::from_secs(1)"),
    ("for delay in [", "crate::report::note(\"fired\", tick);\n    for delay in ["),
];

/// How a service starts each scheduler, given the page's `fire`.
const START_APALIS: &str = "
    let ticks = apalis_cron::CronScheduler::new(schedule.clone()).with_timezone(zone);
    tokio::spawn(apalis::prelude::WorkerBuilder::new(\"reports\").backend(ticks).build(fire).run());";
const START_TOKIO_CRON: &str = "
    let scheduler = tokio_cron_scheduler::JobScheduler::new().await?;
    scheduler.add(tokio_cron_scheduler::Job::new_async_tz(expression, zone, fire)?).await?;
    scheduler.start().await?;";

fn main() {
    println!("cargo::rerun-if-changed={PAGE}");
    let page = fs::read_to_string(PAGE).expect("the page exists").replace("\r\n", "\n");
    let listings: Vec<&str> =
        page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    let [program, apalis, tokio_cron, catch_up, exclusive] = listings[..] else {
        panic!("the page must have five listings")
    };

    let with_copy = "let expression = schedule.to_string(); let schedule = schedule.clone();";
    let schedulers = [
        ("own", "tokio::spawn(follow(schedule, zone, report));".to_owned()),
        ("apalis_cron", format!("{apalis}{START_APALIS}\n{catch_up}")),
        ("tokio_cron", format!("{{ {with_copy}\n{tokio_cron}{START_TOKIO_CRON} }}\n{catch_up}")),
    ];
    for (scheduler, start) in schedulers {
        let start = format!("let schedule: cron::Schedule = {SCHEDULE}.parse()?;\nlet zone = Utc;\n{start}");
        let daily = replace_all(&replace_all(program, &OBSERVED), &[(FOLLOW, &start)]);
        write(&format!("frequent_{scheduler}"), &(replace_all(&daily, &FREQUENT) + exclusive));
        write(&format!("local_{scheduler}"), &replace_all(&daily, &LOCAL));
        write(&format!("daily_{scheduler}"), &daily);
    }
    write("unchanged", program);
    write("simulated", &simulated(program, tokio_cron, exclusive));
}

/// Returns the page's functions for a simulation, which gives each replica its own clock, tasks and token.
fn simulated(program: &str, nearest: &str, exclusive: &str) -> String {
    let (functions, _) = program.split_once("#[tokio::main]").expect("the program has `main`");
    let nearest = format!(
        "#[expect(clippy::let_and_return, reason = \"the listing names its closure\")]\n\
        fn fire_nearest(schedule: cron::Schedule, zone: chrono_tz::Tz) -> impl Fn((), ()) -> Firing {{ {nearest} fire }}"
    );
    let token = "static STOP: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);";
    let source = replace_all(&format!("{functions}{exclusive}{nearest}"), &[(token, ""), ("tokio::spawn(", "spawn(")]);
    source.replace("Utc::now()", "now()")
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
