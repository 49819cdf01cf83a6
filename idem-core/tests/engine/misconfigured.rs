//! Calls on a store that replies only with errors, such as a missing table or a wrong password.

use std::error::Error as StdError;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use idem_core::record::Corrupt;
use idem_core::store::StoreError;
use idem_core::{Engine, Error, ErrorKind, Outcome, Policy};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::support::server::{FAILS_OPEN, Refusal, SECOND, Server, burst, call, engine, ran_once, results};

const REASON: &str = "the setup is wrong";
const MISSING_TABLE: Refusal = |_| Some(StoreError::Config(REASON.into()));
const WRONG_PASSWORD: Refusal = |_| Some(StoreError::Denied(REASON.into()));

type Timed = JoinHandle<(Duration, Result<Outcome<u32>, Error>)>;

/// Returns a server like a distant Postgres, which handles 20 requests a second.
fn pool(refusal: Refusal) -> Server {
    let server = Server::new(2, 100);
    server.0.sheds.store(true, SeqCst);
    server.refuse(refusal);
    server
}

/// Starts a call for each of 400 keys, with `pause` between them.
async fn offer(engine: &Engine, pause: Duration) -> Vec<Timed> {
    let mut calls = Vec::new();
    for key in 0..400 {
        let began = Instant::now();
        let call = call(engine.clone(), key, Duration::ZERO);
        calls.push(tokio::spawn(async move {
            let result = call.await;
            (began.elapsed(), result)
        }));
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
    calls
}

fn names_the_refusal(error: &Error) -> bool {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.any(|cause| cause.to_string().ends_with(REASON))
}

#[tokio::test(start_paused = true)]
async fn every_call_fails_within_about_one_timeout_and_names_the_refusal() {
    for refusal in [MISSING_TABLE, WRONG_PASSWORD] {
        for (pause, is_moving) in [(25, false), (0, false), (25, true), (0, true)] {
            let engine = engine(&pool(refusal), FAILS_OPEN, is_moving);
            for (time, result) in results(offer(&engine, Duration::from_millis(pause)).await).await {
                let error = result.expect_err("no call runs unprotected");
                assert!(names_the_refusal(&error), "{error:?} with a pause of {pause} ms");
                assert!(time < SECOND * 12 / 10, "{time:?} with a pause of {pause} ms");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_times_out_between_refusals_names_them_and_stays_ambiguous() {
    let server = Server::new(10, 110);
    server.refuse(MISSING_TABLE);
    let calls = results(offer(&server.engine(FAILS_OPEN), Duration::ZERO).await).await;
    let errors: Vec<_> = calls.into_iter().map(|(_, result)| result.unwrap_err()).collect();
    let is_ambiguous = |error: &&Error| error.kind() == ErrorKind::Store(idem_core::StoreErrorKind::Ambiguous);
    assert!(errors.iter().filter(is_ambiguous).any(names_the_refusal));
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_times_out_between_fast_refusals_does_not_run_unprotected() {
    let server = Server::new(10, 10);
    server.refuse(WRONG_PASSWORD);
    server.0.ignores_some_keys.store(true, SeqCst);
    for (_, result) in results(offer(&server.engine(FAILS_OPEN), Duration::from_millis(25)).await).await {
        assert!(names_the_refusal(&result.expect_err("no call runs unprotected")));
    }

    // A single refusal is enough, as in a process that has just started.
    let calls = results(burst(&server.engine(FAILS_OPEN), 7..9, Duration::ZERO)).await;
    assert!(calls.into_iter().all(|result| names_the_refusal(&result.expect_err("no call runs unprotected"))));
}

#[tokio::test(start_paused = true)]
async fn refusals_among_good_replies_fail_no_other_call() {
    let server = pool(|identity| identity.text().ends_with(['0', '5']).then(|| StoreError::Config(REASON.into())));
    let results = results(burst(&server.engine(Policy::new()), 0..200, Duration::ZERO)).await;
    assert_eq!(results.iter().filter(|result| ran_once(result)).count(), 160);
}

#[tokio::test(start_paused = true)]
async fn an_operation_that_is_denied_fails_no_call_of_another() {
    let server = Server::new(64, 200);
    server.refuse(|identity| (identity.name() == "denied").then(|| StoreError::Denied(REASON.into())));
    let engine = server.engine(Policy::new());
    // The server's only replies are refusals for a while, although calls of the other operation are waiting.
    let denied = |key: usize| tokio::spawn(engine.operation("denied").key(&key).run(async |_| Ok::<_, Error>(())));
    let mut refused: Vec<_> = (0..200).map(denied).collect();
    sleep(Duration::from_millis(250)).await;
    server.0.job_millis.store(250, SeqCst);
    let allowed = burst(&engine, 0..100, Duration::ZERO);
    refused.extend((200..400).map(denied));
    assert_eq!(results(allowed).await.iter().filter(|result| ran_once(result)).count(), 100);
    assert!(results(refused).await.iter().all(|result| names_the_refusal(result.as_ref().unwrap_err())));
}

#[tokio::test(start_paused = true)]
async fn the_duplicates_of_a_corrupt_record_fail_no_other_call() {
    let server = pool(|identity| identity.text().ends_with("::0").then(|| Corrupt::Unreadable.into()));
    let engine = server.engine(Policy::new());
    let duplicates: Vec<_> = (0..100).flat_map(|_| burst(&engine, 0..1, Duration::ZERO)).collect();
    assert!(results(burst(&engine, 1..50, Duration::ZERO)).await.iter().all(ran_once));
    assert!(results(duplicates).await.into_iter().all(|result| result.unwrap_err().kind() == ErrorKind::Corrupt));
}

#[tokio::test(start_paused = true)]
async fn a_burst_just_after_the_repair_fails_no_call() {
    let server = Server::new(400, 100);
    server.refuse(MISSING_TABLE);
    let engine = server.engine(Policy::new());
    results(offer(&engine, Duration::from_millis(25)).await).await;
    server.refuse(|_| None);

    // Another call joins the queue before the first reply shows that the server is repaired.
    server.0.millis.store(400, SeqCst);
    let mut calls = burst(&engine, 0..100, Duration::ZERO);
    sleep(Duration::from_millis(380)).await;
    calls.extend(burst(&engine, 100..101, Duration::ZERO));
    assert!(results(calls).await.iter().all(ran_once));
}

/// Starts 1,000 calls that take the server ten seconds, and makes it refuse after the first of those.
async fn interrupt_a_batch(server: &Server) -> Vec<JoinHandle<Result<Outcome<u32>, Error>>> {
    let calls = burst(&server.engine(Policy::new()), 0..1000, Duration::ZERO);
    sleep(SECOND).await;
    server.refuse(MISSING_TABLE);
    calls
}

#[tokio::test(start_paused = true)]
async fn most_of_a_batch_outlasts_a_second_of_refusals() {
    let server = Server::new(10, 50);
    let calls = interrupt_a_batch(&server).await;
    sleep(SECOND).await;
    server.refuse(|_| None);
    let successes = results(calls).await.iter().filter(|result| result.is_ok()).count();
    assert!(successes >= 800, "{successes}");
}

#[tokio::test(start_paused = true)]
async fn a_batch_stops_waiting_after_three_timeouts_of_refusals() {
    let server = Server::new(10, 50);
    let mut calls = interrupt_a_batch(&server).await;
    let began = Instant::now();
    assert!(names_the_refusal(&calls.pop().unwrap().await.unwrap().unwrap_err()));
    assert!((3 * SECOND..SECOND * 33 / 10).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn calls_that_arrive_after_a_store_has_broken_fail_within_about_one_timeout() {
    let server = pool(|_| None);
    let engine = server.engine(Policy::new());
    assert!(ran_once(&call(engine.clone(), 400, Duration::ZERO).await));
    server.refuse(MISSING_TABLE);
    for (time, result) in results(offer(&engine, Duration::ZERO).await).await {
        assert!(result.is_err() && time < SECOND * 12 / 10, "{time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_run_unprotected_in_an_outage_that_follows_refusals() {
    for is_silent in [false, true] {
        let server = pool(MISSING_TABLE);
        let engine = server.engine(FAILS_OPEN);
        results(offer(&engine, Duration::from_millis(100)).await).await;
        server.0.is_down.store(!is_silent, SeqCst);
        server.0.is_silent.store(is_silent, SeqCst);
        for (_, result) in results(offer(&engine, Duration::ZERO).await).await {
            assert_eq!(*result.unwrap(), 0, "silent: {is_silent}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_breaks_just_after_a_refusal_is_an_outage() {
    let server = Server::new(1, 10);
    server.refuse(|identity| {
        let is_first = identity.text().ends_with("::0");
        Some(if is_first { StoreError::Denied(REASON.into()) } else { StoreError::Unavailable("reset".into()) })
    });
    let calls = results(burst(&server.engine(FAILS_OPEN), 0..2, Duration::ZERO)).await;
    assert!(names_the_refusal(calls[0].as_ref().unwrap_err()));
    assert_eq!(**calls[1].as_ref().unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_outcome_waits_for_its_turn_while_the_store_refuses() {
    let server = Server::new(64, 200);
    let engine = server.engine(Policy::new());
    let bodies_end = Instant::now() + 5 * SECOND;
    let fail = |key: usize| {
        tokio::spawn(engine.operation("job").key(&key).run(async move |_| {
            sleep_until(bodies_end).await;
            Err::<(), Box<dyn StdError + Send + Sync>>("the provider failed".into())
        }))
    };
    let calls: Vec<_> = (0..600).map(fail).collect();
    sleep(4 * SECOND).await;
    server.refuse(WRONG_PASSWORD);
    sleep(2 * SECOND).await;
    // A caller waits for one try of its release. The queue takes two seconds, so many have not had theirs yet.
    assert!(calls.iter().filter(|call| !call.is_finished()).count() > 200);
}
