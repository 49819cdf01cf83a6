//! Unknown outcomes: workers that are killed during a call, under each crash policy, and how their keys are resolved.

use std::io::{BufRead as _, BufReader};
use std::time::{Duration, Instant};

use idem::call::{Errors, Key};
use idem::metrics::{LOST_RECORDS, TAKEOVERS};
use idem::store::protocol::{AmendReply, Expected, InspectReply, ResolveReply, Status};
use idem::{Attempt, Engine, Error, ErrorKind, Fence, Identity, OnCrash, Outcome, Policy, RedisStore};
use metrics_util::debugging::DebuggingRecorder;
use test_support::RedisServer;

use crate::fault_support::{Counts, until_renewed};
use crate::lease_support::{KEY, crash_job, job, short};
use crate::support::{LEASE, Runs, child, engine_with, kind, patient, pttl, server, value};

const DAY: i64 = 86_400_000;
const CHILD: &str = "IDEM_TEST_WORKER";

/// A worker process that hangs in its body or in its lookup until it is killed.
#[tokio::test]
async fn child_that_works_and_hangs() {
    let Ok(task) = std::env::var(CHILD) else { return };
    let (policy, url) = task.split_once(' ').expect("a policy and a URL");
    let engine = patient(RedisStore::from_url(url).unwrap()).policy(named(policy)).build().unwrap();
    let body = async |_: Attempt| {
        println!("began");
        std::future::pending::<Result<u32, Error>>().await
    };
    if policy == "recover" {
        let lookup = async || {
            println!("began");
            std::future::pending::<Result<Option<u32>, Error>>().await
        };
        job(&engine).recover(lookup).at_once().run(body).await.expect("killed before it returns");
    } else {
        job(&engine).run(body).await.expect("killed before it returns");
    }
}

fn named(policy: &str) -> Policy {
    match policy {
        "refuse" => short().on_crash(OnCrash::Refuse),
        _ => short(),
    }
}

/// Starts a worker process, and kills it during its call.
fn kill_a_worker(server: &RedisServer, policy: &str) {
    let task = format!("{policy} {}", server.url());
    let mut child = child("unknown::child_that_works_and_hangs", CHILD, &task).spawn().expect("the child starts");
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("began")), "the child ended before its body");
    child.kill().expect("it runs");
    child.wait().expect("it ran");
}

fn identity() -> Identity {
    Identity::new("job", None, &Key::of("k").expect("a key"))
}

async fn status(engine: &Engine) -> (Status, Fence) {
    match engine.inspect(&identity()).await.expect("a reply") {
        InspectReply::Known(known) => (known.status, known.fence),
        other => panic!("{other:?}"),
    }
}

async fn until_crashed(engine: &Engine) -> Fence {
    let until = Instant::now() + LEASE * 10;
    loop {
        let (status, fence) = status(engine).await;
        if status == Status::Crashed {
            return fence;
        }
        assert!(Instant::now() < until, "{status:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// This is the default policy. The new attempt is flagged as a takeover, and has a higher fencing token.
#[tokio::test]
async fn under_rerun_exactly_one_call_takes_over_from_a_killed_worker() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _recording = metrics::set_default_local_recorder(&recorder);
    let server = server();
    let engine = engine_with(&server, short());
    kill_a_worker(&server, "rerun");
    let fence = until_crashed(&engine).await;
    let runs = Runs::default();
    let calls = (0..10).map(|_| {
        job(&engine).run(async |attempt| {
            runs.add();
            assert!(attempt.is_takeover() && attempt.number() == 2 && attempt.fence() > fence);
            Ok::<u32, Error>(7)
        })
    });
    let results = futures_util::future::join_all(calls).await;
    assert!(results.iter().all(|result| result.as_ref().is_ok_and(|value| *value == 7)
        || result.as_ref().is_err_and(|error| error.kind() == ErrorKind::InFlight)));
    assert_eq!(runs.count(), 1);
    assert_eq!(counts.take().sum(TAKEOVERS, &[]), 1);
}

/// No body runs, and the record outlasts the retention.
#[tokio::test]
async fn under_refuse_a_killed_worker_blocks_its_key_until_it_is_resolved() {
    let server = server();
    let engine = engine_with(&server, named("refuse"));
    kill_a_worker(&server, "refuse");
    assert!(pttl(&server, KEY) > 6 * DAY, "the TTL is long even before a call finds the crash");
    let fence = until_crashed(&engine).await;
    let runs = Runs::default();
    let call = async || {
        job(&engine)
            .run(async |_| {
                runs.add();
                Ok::<u32, Error>(1)
            })
            .await
    };
    for _ in 0..3 {
        assert_eq!(kind(call().await), ErrorKind::UnknownOutcome);
    }
    assert!(value(&server, KEY).unwrap().starts_with(b"1U"));
    assert!(pttl(&server, KEY) > 6 * DAY);
    // The policy of the call that finds a crash decides, but no policy reruns a record in the Unknown state.
    assert_eq!(kind(job(&engine).run(async |_| Ok::<u32, Error>(1)).await), ErrorKind::UnknownOutcome);

    let found = engine.unresolved("job", Duration::ZERO).await.expect("a reply");
    assert_eq!(found.iter().map(|(found, _)| found).collect::<Vec<_>>(), [&identity()]);
    assert_eq!(engine.unresolved("job", Duration::from_hours(1)).await.expect("a reply"), []);
    assert_eq!(engine.unresolved("jo*", Duration::ZERO).await.expect("a reply"), []);

    let resolved = engine.resolve(&identity(), fence).completed(&9_u32).await.expect("a reply");
    assert_eq!(resolved, ResolveReply::Resolved);
    assert_eq!(call().await.expect("replayed"), 9);
    assert_eq!(runs.count(), 0);
}

#[tokio::test]
async fn the_policy_of_the_call_that_finds_a_crash_decides() {
    for (crashed, finder, expected) in [("refuse", "rerun", Ok(2)), ("rerun", "refuse", Err(ErrorKind::UnknownOutcome))]
    {
        let server = server();
        let engine = engine_with(&server, named(finder));
        kill_a_worker(&server, crashed);
        until_crashed(&engine).await;
        let ran = job(&engine).run(async |attempt| Ok::<u32, Error>(attempt.number())).await;
        assert_eq!(ran.map_err(|error| error.kind()), expected);
    }
}

/// The worker that runs the lookup is killed too, and the next call still must not run the body without a lookup.
#[tokio::test]
async fn under_recover_no_body_runs_until_recovery_succeeds_even_after_another_kill() {
    let server = server();
    let engine = engine_with(&server, short());
    kill_a_worker(&server, "rerun");
    until_crashed(&engine).await;
    kill_a_worker(&server, "recover");
    until_crashed(&engine).await;
    let without_lookup = job(&engine).run(async |_| Ok::<u32, Error>(1)).await;
    assert_eq!(kind(without_lookup), ErrorKind::UnknownOutcome);
    let runs = Runs::default();
    let recover_with = async |result: Result<Option<u32>, Error>| {
        let call = job(&engine).recover(async || result).at_once();
        call.run(async |attempt| {
            runs.add();
            assert!(attempt.is_takeover());
            Ok::<u32, Error>(attempt.number())
        })
        .await
    };
    let failed_lookup = Err(job(&engine).run(async |_| Ok::<u32, Error>(1)).await.expect_err("unknown"));
    assert_eq!(kind(recover_with(failed_lookup).await), ErrorKind::UnknownOutcome);
    assert_eq!(runs.count(), 0);
    assert_eq!(recover_with(Ok(None)).await.expect("it runs"), 4);
    assert_eq!(recover_with(Ok(Some(9))).await.expect("replayed"), 4);
    assert_eq!(runs.count(), 1);
}

#[tokio::test]
async fn a_recovered_result_is_replayed_and_the_body_never_runs() {
    let server = server();
    let engine = engine_with(&server, short());
    kill_a_worker(&server, "rerun");
    until_crashed(&engine).await;
    let never = async |_: Attempt| -> Result<u32, Error> { panic!("the body runs") };
    assert_eq!(job(&engine).recover(async || Ok(Some(9))).at_once().run(never).await.expect("recovered"), 9);
    assert_eq!(job(&engine).run(never).await.expect("replayed"), 9);
}

/// An owner that was only slow knows the real outcome, so its result is stored.
#[tokio::test]
async fn a_late_owner_completes_an_unknown_outcome() {
    let server = server();
    let late = engine_with(&server, short().on_crash(OnCrash::Refuse).max_run(Duration::from_millis(1)));
    let (resume, resumed) = tokio::sync::oneshot::channel();
    let (start, started) = tokio::sync::oneshot::channel();
    let running = job(&late).run(async |_| {
        start.send(()).unwrap();
        resumed.await.unwrap();
        Ok::<u32, Error>(5)
    });
    let duplicate = async {
        started.await.unwrap();
        until_crashed(&late).await;
        let blocked = job(&late).run(async |_| Ok::<u32, Error>(1)).await;
        assert_eq!(kind(blocked), ErrorKind::UnknownOutcome);
        resume.send(()).unwrap();
    };
    let (completed, ()) = tokio::join!(running, duplicate);
    assert_eq!(completed.expect("the body's result"), 5);
    assert_eq!(job(&late).run(async |_| Ok::<u32, Error>(1)).await.expect("replayed"), 5);
}

/// `Exhausted` is a reply and not a record state, so the last attempt can still store its result.
#[tokio::test]
async fn exhausted_attempts_change_nothing_and_a_raised_limit_works_at_once() {
    let server = server();
    let limited = |most: u32| short().max_attempts(most.try_into().unwrap());
    let engine = engine_with(&server, limited(1));
    kill_a_worker(&server, "rerun");
    until_crashed(&engine).await;
    let before = (value(&server, KEY), pttl(&server, KEY));
    assert_eq!(kind(job(&engine).run(async |_| Ok::<u32, Error>(1)).await), ErrorKind::Exhausted);
    assert_eq!(value(&server, KEY), before.0);
    assert!(pttl(&server, KEY) <= before.1);
    let raised = engine_with(&server, limited(2));
    assert_eq!(job(&raised).run(async |attempt| Ok::<u32, Error>(attempt.number())).await.expect("it runs"), 2);
}

#[tokio::test]
async fn a_running_call_is_forgotten_only_by_force_and_then_fenced_out() {
    let server = server();
    let engine = engine_with(&server, short());
    let forget = async |expected| engine.amend(&identity(), expected).forget().await.expect("a reply");
    let running = job(&engine).run(async |_| {
        let (_, fence) = status(&engine).await;
        assert_eq!(forget(Expected::Unknown(fence)).await, AmendReply::Running);
        assert!(matches!(forget(Expected::InFlight(fence)).await, AmendReply::Amended(_)));
        std::future::pending::<Result<u32, Error>>().await
    });
    assert_eq!(kind(running.await), ErrorKind::LeaseLost);
    let next = job(&engine).run(async |attempt| Ok::<_, Error>((attempt.number(), attempt.is_takeover()))).await;
    assert_eq!(next.expect("it runs"), (1, false));
    let (_, fence) = status(&engine).await;
    assert!(matches!(forget(Expected::Completed(fence)).await, AmendReply::Amended(_)));
    assert_eq!(engine.inspect(&identity()).await.expect("a reply"), InspectReply::Absent);
}

#[tokio::test]
async fn the_ttl_of_a_released_record_is_the_retention() {
    let server = server();
    for (policy, expected) in [(short(), 60_000), (short().retention(Duration::from_secs(5)), 5_000)] {
        let engine = engine_with(&server, policy);
        let failed = job(&engine).run(async |_| Err::<u32, _>(anyhow::anyhow!("busy"))).await;
        failed.expect_err("the body's error");
        assert!((expected - 1_000..=expected).contains(&pttl(&server, KEY)));
    }
}

#[tokio::test]
async fn a_rejection_allows_a_retry_with_different_arguments() {
    let server = server();
    let engine = engine_with(&server, short());
    let call = async |cents: u32, result: anyhow::Result<u32>| {
        let call = engine.operation("job").key("k").fingerprint(&cents);
        let errors = Errors::new().reject(|error: &anyhow::Error| error.to_string() == "no amount");
        call.errors(errors).run(async |_| result).await
    };
    call(0, Err(anyhow::anyhow!("no amount"))).await.expect_err("rejected");
    assert!(value(&server, KEY).unwrap().starts_with(b"1R--"));
    assert_eq!(call(5, Ok(5)).await.expect("it runs"), 5);
    let mismatch = call(6, Ok(6)).await.expect_err("a mismatch");
    assert_eq!(Error::extract(&*mismatch).map(|error| error.kind()), Some(ErrorKind::Mismatch));
}

/// After a failover to a replica that has not received the claim, the record belongs to the previous attempt. No other
/// call has claimed it since, and the owner's lease is still valid, so the owner continues.
#[tokio::test]
async fn an_owner_restores_its_record_after_a_failover_to_a_stale_replica() {
    for by_renewal in [false, true] {
        let recorder = DebuggingRecorder::new();
        let counts = Counts::of(&recorder);
        let _recording = metrics::set_default_local_recorder(&recorder);
        let server = server();
        let engine = engine_with(&server, short());
        crash_job(&engine).await;
        until_crashed(&engine).await;
        let before = value(&server, KEY).unwrap();
        let owner = job(&engine).run(async |attempt| {
            assert_eq!(attempt.number(), 2);
            let claimed = value(&server, KEY).unwrap();
            // With this TTL, the old record's lease has expired.
            let put_back = server.command(&[&b"SET"[..], KEY.as_bytes(), &before, b"PX", b"30000"]);
            put_back.expect("a reply");
            if by_renewal {
                until_renewed().await;
                assert_eq!(value(&server, KEY).unwrap(), claimed, "the record is restored");
            }
            Ok::<Outcome<u32>, Error>(5.into())
        });
        let outcome = owner.await.expect("no takeover");
        assert!(outcome.is_recorded());
        assert_eq!(counts.take().sum(LOST_RECORDS, &[]), 1);
        assert_eq!(job(&engine).run(async |_| Ok::<u32, Error>(1)).await.expect("replayed"), 5);
    }
}

/// A call cannot distinguish a lost record from a new key. idem can only monitor the losses that the server reports.
#[tokio::test]
async fn a_completed_record_that_the_server_lost_is_a_first_call_again() {
    let server = server();
    let engine = engine_with(&server, short());
    let call =
        async || job(&engine).run(async |attempt| Ok::<_, Error>((attempt.number(), attempt.is_takeover()))).await;
    assert_eq!(call().await.expect("it runs"), (1, false));
    server.command(&["DEL", KEY]).expect("a reply");
    assert_eq!(call().await.expect("the body silently runs again"), (1, false));
}

/// A delayed claim acquires the key even after its own release, and after another call's claim and release.
#[tokio::test]
async fn a_late_claim_holds_its_key_for_one_lease() {
    use idem::store::Store as _;
    use idem::store::conformance::Intent;
    use idem::store::protocol::{ClaimReply, ReleaseReply};

    let server = server();
    let mut store = RedisStore::from_url(&server.url()).unwrap();
    store.set_timeout(crate::support::STORE_TIMEOUT);
    let intent = Intent::new();
    let lease = Intent::LEASE;
    let late = intent.claim();
    assert_eq!(store.release(&intent.release(&late, None)).await.unwrap(), ReleaseReply::Unchanged);
    let other = intent.claim();
    let ClaimReply::Acquired(grant) = store.claim(&other).await.unwrap() else { panic!("it is free") };
    store.release(&intent.release(&other, Some(grant))).await.unwrap();

    assert!(matches!(store.claim(&late).await.unwrap(), ClaimReply::Acquired(_)));
    let mut conflicts = 0;
    let next = loop {
        match store.claim(&intent.claim()).await.unwrap() {
            ClaimReply::Acquired(grant) => break grant,
            reply => assert!(matches!(reply, ClaimReply::InFlight { left } if left <= lease), "{reply:?}"),
        }
        conflicts += 1;
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert!(conflicts > 0 && Duration::from_millis(5) * conflicts < lease + Duration::from_millis(200), "{conflicts}");
    assert_eq!((next.attempt, next.origin.follows_takeover()), (3, true), "as after any crash");
}
