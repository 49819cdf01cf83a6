//! Assembles programs from the listings of the manual's page, as its reader would.

use std::path::Path;
use std::{env, fs};

const PAGE: &str = "../../docs/scheduled-jobs.md";
const RECIPES: &str = "../../docs/recipes.md";

const SCHEDULE: &str = "\"0 30 2 * * *\"";
/// The line of `main` that starts the job.
const FOLLOW: &str = "tokio::spawn(follow(\"0 30 2 * * *\".parse()?, Utc, report));";

/// The changes for a job that runs every two seconds, and never overlaps.
const FREQUENT: [(&str, &str); 5] = [
    (SCHEDULE, "\"*/2 * * * * *\""),
    ("Duration::from_secs(600)", "Duration::from_secs(30)"),
    ("RETRY_DELAY: Duration = Duration::from_secs(30)", "RETRY_DELAY: Duration = Duration::from_secs(2)"),
    ("WAIT.saturating_add(TIME_LIMIT)", "Duration::from_secs(35)"),
    ("limited(send_report(tick))", "exclusively(\"reports\", || send_report(tick))"),
];
const LOCAL: [(&str, &str); 1] = [("let zone = Utc;", "let zone = chrono_tz::Europe::Berlin;")];
const NOTE_TICKS: (&str, &str) = ("let began =", "crate::report::note(\"fired\", tick);\n    let began =");
/// These programs stop sooner than the page's, and note each tick that they fire.
const OBSERVED: [(&str, &str); 2] = [("Duration::from_secs(15)", "Duration::from_secs(1)"), NOTE_TICKS];

const START: &str = "// Start the scheduler here.";
/// How a service starts each scheduler, given the page's `fire`.
const START_APALIS: &str = "
    let ticks = apalis_cron::CronScheduler::new(schedule.clone()).with_timezone(zone);
    tokio::spawn(apalis::prelude::WorkerBuilder::new(\"reports\").backend(ticks).build(fire).run());";
const START_TOKIO_CRON: &str = "
    let scheduler = tokio_cron_scheduler::JobScheduler::new().await?;
    scheduler.add(tokio_cron_scheduler::Job::new_async_tz(expression, zone, fire)?).await?;
    scheduler.start().await?;";

fn main() {
    let [program, batch_body, apalis, tokio_cron, exclusive] = &listings(PAGE)[..] else {
        panic!("the page must have five listings")
    };

    let parse = "let schedule: cron::Schedule = expression.parse()?;";
    let schedulers = [
        ("own", format!("{parse}\ntokio::spawn(follow(schedule, zone, report));")),
        ("apalis_cron", format!("{parse}\n{}", replace_all(apalis, &[(START, START_APALIS)]))),
        ("tokio_cron", replace_all(tokio_cron, &[(START, START_TOKIO_CRON)])),
    ];
    for (scheduler, start) in schedulers {
        let start = format!("let expression = {SCHEDULE};\nlet zone = Utc;\n{start}");
        let daily = replace_all(&replace_all(program, &OBSERVED), &[(FOLLOW, &start)]);
        write(&format!("frequent_{scheduler}"), &(replace_all(&daily, &FREQUENT) + exclusive));
        write(&format!("local_{scheduler}"), &replace_all(&daily, &LOCAL));
        write(&format!("daily_{scheduler}"), &daily);
    }
    write("unchanged", program);
    write("simulated", &simulated(program, tokio_cron, exclusive));

    let batch = listings(RECIPES).into_iter().find(|listing| listing.contains("fn run_batch")).expect("the batch");
    let job = replace_all(program, &[("limited(send_report(tick)).await", batch_body), NOTE_TICKS]);
    write("batch_own", &(job + &batch));
}

fn listings(path: &str) -> Vec<String> {
    println!("cargo::rerun-if-changed={path}");
    let page = fs::read_to_string(path).expect("the page exists").replace("\r\n", "\n");
    page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next()).map(str::to_owned).collect()
}

/// Returns the page's functions for a simulation, which gives each replica its own clock, tasks and token.
fn simulated(program: &str, nearest: &str, exclusive: &str) -> String {
    let (functions, _) = program.split_once("#[tokio::main]").expect("the program has `main`");
    let nearest = format!(
        "fn fire_nearest(expression: &str, zone: chrono_tz::Tz) -> Result<impl Fn((), ()) -> Firing> {{ {nearest} Ok(fire) }}"
    );
    let token = "static STOP: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);";
    let source = replace_all(&format!("{functions}{exclusive}{nearest}"), &[(token, "")]);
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
