//! What spans and events report about calls, and the data that they must never contain.

use std::error::Error as StdError;
use std::time::Duration;

use crate::support::outcomes;
use crate::support::outcomes::{ARGUMENT, FAILURE, KEY, OPERATION, POLICY, RESULT, TENANT, call, play};
use crate::support::traced::Traced;
use crate::support::watched::{Fault, Watched, inject};
use idem_core::{Engine, Error, MemoryStore};
use metrics_util::debugging::DebuggingRecorder;
use tokio::time::sleep;
use tracing::{Level, Span};

#[tokio::test(start_paused = true)]
async fn each_call_has_one_span_that_records_its_outcome() {
    // The engine decides how a span shows keys, so the scenario without an engine is skipped.
    for (scenario, outcomes, _) in outcomes::ALL.iter().filter(|(scenario, ..)| *scenario != "no_engine") {
        let (traced, _tracing) = Traced::begin();
        play(scenario).await;
        let seen = traced.seen();
        let mut reported: Vec<_> = seen.spans.iter().map(|span| span["outcome"].as_str()).collect();
        let mut expected = outcomes.to_vec();
        reported.sort_unstable();
        expected.sort_unstable();
        assert_eq!(reported, expected, "{scenario}");
        assert!(seen.spans.iter().all(|span| span["name"] == "idem.call" && span["operation"] == OPERATION));
    }
}

#[tokio::test(start_paused = true)]
async fn a_span_records_the_attempt_fencing_token_and_age() {
    let (traced, _tracing) = Traced::begin();
    play("replayed").await;
    let seen = traced.seen();
    let [first, duplicate] = &seen.spans[..] else { panic!("{seen:?}") };
    assert_eq!((first["attempt"].as_str(), duplicate["attempt"].as_str()), ("1", "1"));
    assert_eq!(first["fence"], duplicate["fence"]);
    assert!(!first.contains_key("age") && duplicate["age"].parse::<f64>().is_ok());
    assert_eq!(first["key"], duplicate["key"]);
    assert_eq!(first["key"].len(), 16);
}

#[tokio::test(start_paused = true)]
async fn a_body_runs_inside_its_calls_span() {
    let (_traced, _tracing) = Traced::begin();
    let engine = Watched::new().engine(POLICY);
    let name = || Span::current().metadata().map(tracing::Metadata::name);
    let run = call(&engine).run(async |_| {
        let before = name();
        tokio::task::yield_now().await;
        Ok::<_, Error>(before == name() && before == Some("idem.call"))
    });
    assert!(run.await.expect("it runs"));
    assert_eq!(name(), None);
}

#[tokio::test(start_paused = true)]
async fn keys_are_readable_only_where_the_application_says_so() {
    let (traced, _tracing) = Traced::begin();
    let builder = || Engine::builder(MemoryStore::new());
    let digests = || builder().build().expect("valid");
    for engine in [digests(), digests(), builder().readable_keys().build().expect("valid")] {
        call(&engine).run(async |_| Ok::<_, Error>(())).await.expect("it runs");
    }
    let seen = traced.seen();
    let [first, second, readable] = [0, 1, 2].map(|at| seen.spans[at]["key"].as_str());
    assert_eq!(first, second);
    assert_eq!(readable, format!("{OPERATION}:{TENANT}:{KEY}"));
    assert!(seen.events.iter().all(|(_, fields)| !format!("{fields:?}").contains(KEY)));
}

#[tokio::test(start_paused = true)]
async fn only_outcomes_that_need_attention_are_logged_as_warnings_or_errors() {
    let severest = async |scenario: &str| {
        let (traced, _tracing) = Traced::begin();
        play(scenario).await;
        let seen = traced.seen();
        seen.severest()
    };
    for quiet in ["executed", "failed", "retry"] {
        assert_eq!(severest(quiet).await, None, "{quiet}");
    }
    for quiet in ["replayed", "conflict", "exhausted"] {
        assert_eq!(severest(quiet).await, Some(Level::DEBUG), "{quiet}");
    }
    for warned_of in
        ["takeover", "lost record", "lease_lost", "unprotected", "shut_down", "mismatch", "invalid_key", "config"]
    {
        assert_eq!(severest(warned_of).await, Some(Level::WARN), "{warned_of}");
    }
    for wrong in
        ["no_engine", "unknown_outcome", "unknown", "unrecorded", "returned unrecorded", "undecodable", "corrupt"]
    {
        assert_eq!(severest(wrong).await, Some(Level::ERROR), "{wrong}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_without_an_engine_logs_how_to_install_one() {
    let (traced, _tracing) = Traced::begin();
    play("no_engine").await;
    let seen = traced.seen();
    let [(_, event)] = &seen.events[..] else { panic!("{seen:?}") };
    assert_eq!(event["operation"], OPERATION);
    assert!(event["message"].contains("idem::install") && event["message"].contains("test_engine!"), "{event:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failing_sampler_warns_once_until_it_recovers() {
    const INTERVAL: Duration = Duration::from_mins(1);
    let (traced, _tracing) = Traced::begin();
    let store = Watched::new();
    let engine = store.engine(POLICY);
    let _sampler = engine.sample(INTERVAL);
    let levels_of = async |failures: usize| {
        inject(&store.0.lists, &vec![Fault::Refused; failures]);
        sleep(INTERVAL * 3).await;
        std::mem::take(&mut traced.seen().events).into_iter().map(|(level, _)| level).collect::<Vec<_>>()
    };
    assert_eq!(levels_of(5).await, [Level::WARN, Level::DEBUG, Level::DEBUG, Level::DEBUG, Level::DEBUG]);
    assert_eq!(levels_of(1).await, [Level::WARN], "a sample has succeeded since the last warning");
}

#[tokio::test(start_paused = true)]
async fn an_outage_logs_one_warning_a_minute_with_the_stores_error() {
    let (traced, _tracing) = Traced::begin();
    let store = Watched::new();
    let engine = store.engine(POLICY);
    let levels_of = async |calls: usize| {
        for _ in 0..calls {
            inject(&store.0.claims, &[Fault::Refused]);
            call(&engine).run(async |_| Ok::<_, Error>(())).await.expect_err("no store");
        }
        std::mem::take(&mut traced.seen().events)
    };
    let of = |events: Vec<(Level, _)>| events.into_iter().map(|(level, _)| level).collect::<Vec<_>>();
    let events = levels_of(3).await;
    assert!(events[0].1["cause"].contains("refused"), "{events:?}");
    assert_eq!(of(events), [Level::WARN, Level::DEBUG, Level::DEBUG]);
    sleep(Duration::from_secs(61)).await;
    assert_eq!(of(levels_of(2).await), [Level::WARN, Level::DEBUG]);
}

#[tokio::test(start_paused = true)]
async fn mismatches_and_invalid_keys_log_one_warning_a_minute_for_each_operation() {
    let (traced, _tracing) = Traced::begin();
    let engine = Engine::in_memory();
    let level_of = async |operation: &'static str, key: &str, cents: u32| {
        let _ = engine.operation(operation).key(key).fingerprint(&cents).run(async |_| Ok::<_, Error>(())).await;
        let mut seen = traced.seen();
        let level = seen.severest();
        seen.events.clear();
        level
    };
    assert_eq!(level_of("mail", "order", 1).await, None);
    assert_eq!(level_of("mail", "order", 2).await, Some(Level::WARN));
    assert_eq!(level_of("mail", "order", 2).await, Some(Level::DEBUG));
    assert_eq!(level_of("mail", " ", 1).await, Some(Level::DEBUG));
    assert_eq!(level_of("sms", " ", 1).await, Some(Level::WARN));
    sleep(Duration::from_secs(61)).await;
    assert_eq!(level_of("mail", "order", 1).await, Some(Level::DEBUG), "a replay");
    assert_eq!(level_of("mail", " ", 1).await, Some(Level::WARN));
}

/// Formats an error and its sources in every `Display` and `Debug` form.
fn render(error: &Error) -> String {
    let chain = std::iter::successors(Some(error as &dyn StdError), |&error| error.source());
    chain.map(|error| format!("{error} {error:#} {error:?} {error:#?}")).collect::<Vec<_>>().join(": ")
}

#[tokio::test(start_paused = true)]
async fn keys_arguments_and_results_never_appear_in_errors_logs_or_metrics() {
    for (scenario, ..) in outcomes::ALL {
        let (traced, _tracing) = Traced::begin();
        let recorder = DebuggingRecorder::new();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let played = play(scenario).await;
        let errors: String = played.errors.iter().map(render).collect();
        let series: Vec<_> = recorder.snapshotter().snapshot().into_vec().into_iter().map(|(key, ..)| key).collect();
        let reported = format!("{errors} {series:?} {:?}", traced.seen());
        let tokens = played.tokens.iter().map(String::as_str);
        for hidden in [KEY, TENANT, ARGUMENT, RESULT, FAILURE].into_iter().chain(tokens) {
            assert!(!reported.contains(hidden), "{scenario}: {hidden} in {reported}");
        }
    }
}
