//! The mapping from results to dispositions, with errors from a real engine.

use std::collections::HashMap;
use std::future::pending;
use std::time::Duration;

use idem::{Engine, Error, Identity, OnCrash, Policy};
use idem_queue::{Disposition, HandlerError, History, Message, Reason, Rules};
use tokio::time::{sleep, timeout};

use crate::{AppError, app_rules, ms};

async fn call(engine: &Engine, key: &str, amount: u32) -> Result<u32, Error> {
    engine.operation("pay").key(key).fingerprint(&amount).run(async |_| Ok(amount)).await
}

async fn conflict() -> Error {
    let engine = Engine::in_memory();
    engine.operation("pay").key("a").fingerprint(&1_u32).run(async |_| call(&engine, "a", 1).await).await.unwrap_err()
}

fn first<E: HandlerError<M>, M>(error: E) -> Disposition {
    Rules::new().max_failures(1).decide(&Err::<(), _>(error), &mut History::default())
}

#[track_caller]
fn reason(disposition: Disposition) -> Reason {
    let Disposition::DeadLetter(reason) = disposition else { panic!("{disposition:?}") };
    reason
}

#[tokio::test]
async fn a_conflict_is_recognized_in_every_common_error_type() {
    let error = conflict().await;
    for disposition in [
        first(error.clone()),
        first(AppError::Hidden(error.clone())),
        first(anyhow::Error::from(AppError::Hidden(error.clone())).context("while paying")),
        first(AppError::from(error.clone())),
        first(anyhow::Error::from(error.clone())),
        first(anyhow::Error::from(error.clone()).context("while paying")),
        first(Box::<dyn std::error::Error + Send + Sync>::from(error.clone())),
    ] {
        assert!(matches!(disposition, Disposition::Retry(delay) if delay >= error.retry_after().unwrap().max(ms(100))));
    }
}

#[tokio::test]
async fn errors_that_no_retry_can_fix_are_dead_lettered() {
    let engine = Engine::in_memory();
    call(&engine, "a", 1).await.unwrap();
    let other_type = engine.operation("pay").key("a").fingerprint(&1_u32).run(async |_| Ok::<_, Error>(true)).await;
    for (error, expected) in [
        (call(&engine, "a", 2).await.unwrap_err().into(), ("mismatch", true)),
        (call(&engine, "", 1).await.unwrap_err().into(), ("invalid_key", true)),
        (other_type.unwrap_err().into(), ("undecodable", true)),
        (AppError::Invalid, ("permanent", true)),
    ] {
        let reason = reason(app_rules().decide(&Err::<(), _>(error), &mut History::default()));
        assert_eq!((reason.code(), reason.may_have_run()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_carries_what_is_needed_to_resolve_an_unknown_outcome() {
    let engine =
        Engine::builder(idem::MemoryStore::new()).policy(Policy::new().on_crash(OnCrash::Refuse)).build().unwrap();
    let crashing =
        engine.operation("pay").key("secret").fingerprint(&1_u32).run(async |_| pending::<Result<u32, Error>>().await);
    timeout(ms(10), crashing).await.unwrap_err();
    sleep(ms(60_000)).await;
    let error = call(&engine, "secret", 1).await.unwrap_err();
    let reason = reason(first(error.clone()));
    let headers: HashMap<_, _> = reason.headers().into_iter().collect();
    assert_eq!(headers["idem-dead-reason"], "unknown_outcome");
    assert_eq!(headers["idem-dead-may-have-run"], "true");
    assert_eq!(Identity::from_text(&headers["idem-dead-identity"]).as_ref(), error.identity());
    assert_eq!(headers["idem-dead-fence"], error.fence().unwrap().get().to_string());
    assert!(!format!("{reason:?} {:?}", Message::new("secret").with_id("secret")).contains("secret"));
}

#[tokio::test]
async fn conflicts_and_outages_count_only_after_the_maximum_age() {
    for error in [conflict().await.into(), AppError::Unavailable] {
        let result = Err::<(), _>(error);
        let mut history = History::default();
        assert!((0..100).all(|_| matches!(app_rules().decide(&result, &mut history), Disposition::Retry(_))));
        let overdue = app_rules().max_age(Duration::ZERO);
        let last = (1..10).find(|_| matches!(overdue.decide(&result, &mut history), Disposition::DeadLetter(_)));
        assert_eq!(last, Some(3));
    }
}

#[test]
fn the_backoff_doubles_up_to_its_maximum_with_full_jitter() {
    let rules = app_rules().backoff(ms(100), ms(500));
    for (retries, bound) in [(0, 100), (1, 200), (2, 400), (3, 500), (u32::MAX, 500)] {
        let delay = |_| {
            let mut history = History::parse(&format!("0:{retries}:0")).unwrap();
            let Disposition::Retry(delay) = rules.decide(&Err::<(), _>(AppError::Failed), &mut history) else {
                panic!()
            };
            delay
        };
        let mut delays: Vec<_> = (0..1000).map(delay).collect();
        delays.sort();
        assert!(delays[0] < ms(bound / 10) && (ms(bound / 10 * 9)..=ms(bound)).contains(&delays[999]));
    }
}

#[test]
fn the_history_format_is_stable_and_can_grow() {
    assert_eq!(History::parse("2:5:1700000000000:later").unwrap().to_string(), "2:5:1700000000000");
    assert_eq!(["", "1:2", "-1:2:3"].map(History::parse), [None; 3]);
}

#[test]
fn a_long_error_is_truncated_at_a_character_boundary() {
    assert!(Reason::unparsable("€".repeat(5000)).headers().contains(&("idem-dead-error", "€".repeat(341))));
}

#[test]
#[should_panic(expected = "initial <= max")]
fn an_inverted_backoff_is_rejected() {
    let _ = app_rules().backoff(ms(2), ms(1));
}

#[tokio::test]
async fn a_missing_replica_is_an_outage() {
    let server = test_support::RedisServer::start().unwrap();
    let policy = Policy::new().durability(idem::Durability::Replicated { replicas: 1, timeout: ms(50) });
    let builder = Engine::builder(idem::RedisStore::from_url(&server.url()).unwrap()).policy(policy);
    let error = call(&builder.build().unwrap(), "a", 1).await.unwrap_err();
    assert_eq!(error.kind(), idem::ErrorKind::NotDurable);
    assert!(matches!(first(error), Disposition::Retry(_)));
}

#[cfg(feature = "outbox")]
#[tokio::test]
async fn a_constraint_that_fails_at_the_commit_counts_like_the_handlers_own_error() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    server.psql("CREATE TABLE seats (number int UNIQUE INITIALLY DEFERRED)").unwrap();
    let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
    let call = Engine::transactions_only().build().unwrap().operation("book").key("a");
    let booking = call.run_on(&pool, async |db, _| {
        sqlx::query("INSERT INTO seats VALUES (1), (1)").execute(db).await?;
        anyhow::Ok(())
    });
    let result = booking.await;
    let rules = Rules::new().max_failures(2);
    let mut history = History::default();
    assert!(matches!(rules.decide(&result, &mut history), Disposition::Retry(_)));
    assert_eq!(reason(rules.decide(&result, &mut history)).code(), "max_failures");
}

#[tokio::test]
async fn an_overdue_conflict_still_waits_for_the_other_call() {
    let error = conflict().await;
    let minimum = error.retry_after().unwrap().max(ms(100));
    let mut history = History::parse("0:1:0").unwrap();
    let disposition = Rules::new().backoff(ms(1), ms(1)).decide(&Err::<(), _>(error), &mut history);
    assert!(matches!(disposition, Disposition::Retry(delay) if delay >= minimum), "{disposition:?}");
}

#[test]
fn an_unclassified_error_needs_a_minimum_age_unless_the_limit_is_explicit() {
    let failures = |rules: Rules<AppError>, history| {
        let mut history = History::parse(history).unwrap();
        (1..100)
            .find(|_| matches!(rules.decide(&Err::<(), _>(AppError::Failed), &mut history), Disposition::DeadLetter(_)))
    };
    let new = "0:0:0";
    let old = "0:1:0";
    assert_eq!([failures(Rules::new(), new), failures(Rules::new(), old)], [None, Some(10)]);
    assert_eq!([failures(app_rules(), new), failures(app_rules().min_age(ms(600_000)), new)], [Some(3), None]);
}

#[test]
fn a_dead_letter_keeps_the_causes_of_its_error() {
    let headers = reason(first(anyhow::anyhow!("timed out").context("calling the bank").context("paying"))).headers();
    assert!(headers.contains(&("idem-dead-error", "paying: calling the bank: timed out".to_owned())));
}

#[test]
fn a_requested_delay_is_a_minimum_of_at_most_an_hour_and_changes_no_count() {
    let decide = |rules: &Rules<AppError>, error, history: &mut History| rules.decide(&Err::<(), _>(error), history);
    let rules = app_rules().retry_after(|_| Some(Duration::MAX));
    let hour = Disposition::Retry(Duration::from_hours(1));
    let history = &mut History::default();
    for error in [AppError::Unavailable, AppError::Unavailable, AppError::Failed, AppError::Failed] {
        assert_eq!(decide(&rules, error, history), hour);
    }
    assert_eq!(reason(decide(&rules, AppError::Failed, history)).code(), "max_failures");
    assert_eq!(reason(decide(&rules, AppError::Invalid, &mut History::default())).code(), "permanent");

    let rules = app_rules().retry_after(|_| Some(Duration::ZERO));
    assert_ne!(decide(&rules, AppError::Failed, &mut History::default()), Disposition::Retry(Duration::ZERO));
}

#[tokio::test]
async fn no_delay_is_read_from_idems_own_errors() {
    let rules = app_rules().retry_after(|error| panic!("{error}"));
    let result = Err::<(), _>(AppError::Idem(conflict().await));
    assert!(matches!(rules.decide(&result, &mut History::default()), Disposition::Retry(_)));
}

#[test]
fn a_second_predicate_adds_to_the_first() {
    let decide = |rules: &Rules<AppError>, error| rules.decide(&Err::<(), _>(error), &mut History::default());
    let is_invalid = |error: &AppError| matches!(error, AppError::Invalid);
    let is_unavailable = |error: &AppError| matches!(error, AppError::Unavailable);
    let permanent = Rules::new().permanent(is_invalid).permanent(is_unavailable);
    let transient = Rules::new().max_failures(1).transient(is_invalid).transient(is_unavailable);
    for error in [|| AppError::Invalid, || AppError::Unavailable] {
        assert_eq!(reason(decide(&permanent.clone(), error())).code(), "permanent");
        assert!(matches!(decide(&transient.clone(), error()), Disposition::Retry(_)));
    }
    assert!(matches!(decide(&permanent, AppError::Failed), Disposition::Retry(_)));
    assert_eq!(reason(decide(&transient, AppError::Failed)).code(), "max_failures");
}

#[test]
fn the_longest_requested_delay_counts() {
    let rules = Rules::<AppError>::new()
        .retry_after(|_| Some(ms(70_000)))
        .retry_after(|_| Some(ms(90_000)))
        .retry_after(|_| Some(ms(80_000)))
        .retry_after(|_| None);
    let result = Err::<(), _>(AppError::Failed);
    assert_eq!(rules.decide(&result, &mut History::default()), Disposition::Retry(ms(90_000)));
}
