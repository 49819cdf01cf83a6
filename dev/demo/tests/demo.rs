//! Runs the demo as a user would, and checks its guarantees against its output.

use std::collections::BTreeMap;
use std::process::{Command, Output};

use serde::Deserialize;

#[derive(Debug, Deserialize)]
struct Demo {
    ok: bool,
    scenarios: Vec<Scenario>,
    bookings: Option<Bookings>,
}

#[derive(Debug, Deserialize)]
struct Bookings {
    with_idem: Side,
    without: Side,
}

#[derive(Debug, Deserialize)]
struct Side {
    kills: u32,
    bookings: u32,
    repeated: u32,
}

#[derive(Debug, Deserialize)]
struct Scenario {
    name: String,
    deliveries: u32,
    effects: u32,
    replays: u32,
    conflicts: u32,
    mismatches: u32,
    takeovers: u32,
    unknown: u32,
    ok: bool,
    #[serde(default)]
    skipped: bool,
}

#[derive(Debug, Deserialize)]
struct Storm {
    ok: bool,
    kills: u32,
    orders: u32,
    effects: u32,
    second_effects: u32,
    flagged: u32,
    silent: u32,
}

fn demo(args: &[&str]) -> Output {
    // The demo does not restart an external server, so `REDIS_URL` would make it skip a scenario.
    Command::new(env!("CARGO_BIN_EXE_demo")).args(args).env_remove("REDIS_URL").output().expect("the demo starts")
}

/// Asserts that the demo succeeded, and returns its standard output.
#[track_caller]
fn printed(output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    stdout
}

/// Runs the demo and parses its entire output, which also checks that it prints nothing but one JSON object.
#[track_caller]
fn parsed<T: for<'de> Deserialize<'de>>(args: &[&str]) -> T {
    let stdout = printed(&demo(args));
    serde_json::from_str(&stdout).unwrap_or_else(|error| panic!("{error}: {stdout}"))
}

#[test]
fn every_scenario_ends_as_guaranteed() {
    let demo: Demo = parsed(&["--json"]);
    assert!(demo.ok, "{demo:#?}");
    let by_name: BTreeMap<&str, &Scenario> =
        demo.scenarios.iter().map(|played| (played.name.as_str(), played)).collect();
    // The columns are side effects, replays, mismatches, takeovers and unknown outcomes.
    let expected = BTreeMap::from([
        ("sequential-duplicates", [1, 4, 0, 0, 0]),
        ("concurrent-duplicates", [1, 3, 0, 0, 0]),
        ("reused-key", [1, 1, 1, 0, 0]),
        ("declined-then-charged", [1, 1, 0, 0, 0]),
        ("killed-before-effect", [1, 1, 0, 1, 1]),
        ("killed-after-effect", [2, 1, 0, 1, 1]),
        ("killed-at-most-once", [1, 0, 0, 0, 1]),
        ("restarted-redis", [1, 2, 0, 0, 0]),
    ]);
    let counts = by_name.iter().map(|(name, played)| {
        let Scenario { effects, replays, mismatches, takeovers, unknown, .. } = played;
        (*name, [*effects, *replays, *mismatches, *takeovers, *unknown])
    });
    assert_eq!(counts.collect::<BTreeMap<_, _>>(), expected);
    assert!(demo.scenarios.iter().all(|played| played.ok && !played.skipped), "{demo:#?}");

    assert_eq!(demo.bookings.is_some(), test_support::postgres::find().is_some());
    if let Some(Bookings { with_idem, without }) = &demo.bookings {
        assert_eq!((with_idem.kills, with_idem.bookings, with_idem.repeated), (20, 1000, 0));
        assert!(without.kills == 20 && without.repeated > 0, "{without:?}");
    }

    assert_eq!(by_name["sequential-duplicates"].deliveries, 5);
    let concurrent = by_name["concurrent-duplicates"];
    assert_eq!((concurrent.deliveries, concurrent.conflicts), (7, 3));
    // The number of conflicts with the killed worker's lease depends on timing, and each one adds a delivery.
    for name in ["killed-before-effect", "killed-after-effect"] {
        assert_eq!(by_name[name].deliveries, 3 + by_name[name].conflicts, "{name}");
    }
}

#[test]
fn the_text_output_ends_with_a_table_and_its_verdict() {
    let text = printed(&demo(&[]));
    let row = |name: &str| {
        let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("no {name}: {text}"));
        line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    let heads =
        ["scenario", "deliveries", "effects", "replays", "conflicts", "mismatches", "takeovers", "unknown", "ledger"];
    assert_eq!(row("scenario"), heads);
    assert_eq!(row("concurrent-duplicates"), ["concurrent-duplicates", "7", "1", "3", "3", "0", "0", "0", "ok"]);
    for metric in [
        r#"idem_takeovers_total{operation="payments.charge"} 2"#,
        r#"idem_duplicates_suppressed_total{operation="payments.charge"} 13"#,
        r#"idem_mismatches_total{operation="payments.charge"} 1"#,
    ] {
        assert!(text.lines().any(|line| line == metric), "no {metric}: {text}");
    }
    let metrics = text.lines().filter(|line| line.starts_with("idem_"));
    assert!(metrics.clone().count() < 20 && metrics.clone().all(|line| !line.ends_with(" 0")), "{text}");
    let end = text.split_once("\nscenario").expect("the table follows the metrics").1;
    let (end, last) = end.trim_end().rsplit_once('\n').expect("several lines");
    assert!(!end.contains("idem_") && end.ends_with("The ledger agrees with the guarantees."), "{text}");
    assert!(last.contains("`cargo xtask demo --serve`"), "{text}");
}

#[test]
fn fifty_kills_never_silently_repeat_a_side_effect() {
    let storm: Storm = parsed(&["storm", "--kills", "50", "--json"]);
    assert!(storm.ok, "{storm:?}");
    assert_eq!((storm.kills, storm.silent), (50, 0), "{storm:?}");
    assert_eq!(storm.second_effects, storm.flagged, "{storm:?}");
    assert_eq!(storm.effects, storm.orders + storm.second_effects, "{storm:?}");
    // The test proves nothing unless a kill landed between a side effect and the storing of its result.
    assert!(storm.second_effects > 0, "{storm:?}");
}
