//! Calls that wait for another one with their key.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use idem::{Error, ErrorKind, OnConflict, Outcome, Policy};
use test_support::Monitor;

use crate::lease_support::{crash_job, job, short};
use crate::support::{Runs, engine_with, kind, server};

const HELD: Duration = Duration::from_secs(2);
const WAITERS: u32 = 500;

const fn waiting(limit: Duration) -> Policy {
    Policy::new().on_conflict(OnConflict::Wait(limit))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_hundred_waiters_replay_one_result_without_a_polling_storm() {
    let server = server();
    let engine = engine_with(&server, waiting(Duration::from_secs(30)));
    let runs = Runs::default();
    let (began, begins) = tokio::sync::oneshot::channel();
    let holder = job(&engine).run(async |_| {
        runs.add();
        began.send(()).unwrap();
        tokio::time::sleep(HELD).await;
        Ok::<Outcome<u32>, Error>(7.into())
    });
    let waiters = async {
        begins.await.unwrap();
        let monitor = Monitor::start(&server).expect("a monitor");
        let since = Instant::now();
        let call = || job(&engine).run(async |_| Ok::<Outcome<u32>, Error>(u32::MAX.into()));
        let results = join_all((0..WAITERS).map(|_| call())).await;
        (results, since.elapsed(), monitor.client_commands().expect("the monitor"))
    };
    let (held, (results, took, commands)) = tokio::join!(holder, waiters);
    held.expect("it ran");
    assert_eq!(runs.count(), 1);
    for result in results {
        let result = result.expect("a replay");
        assert!(*result == 7 && result.is_replayed());
    }

    let sent = u32::try_from(commands.len()).expect("the count fits");
    let rate = f64::from(sent) / f64::from(WAITERS) / took.as_secs_f64();
    assert!(rate <= 20.0, "{rate} commands per second per waiter");
    // Polls are spread out: after the first half second, no 100 ms interval exceeds twice the allowed rate.
    let first = commands.first().expect("at least one command").at();
    let mut tenths = vec![0_u32; 40];
    for command in &commands {
        let tenth = command.at().saturating_sub(first).as_millis() / 100;
        let tenth = usize::try_from(tenth).expect("a small number");
        tenths.resize(tenths.len().max(tenth + 1), 0);
        tenths[tenth] += 1;
    }
    let most = tenths[5..].iter().max().expect("tenths");
    assert!(*most <= 4 * WAITERS, "{most} commands in a tenth of a second");
    println!("{rate:.1} commands per second per waiter; per 100 ms: {:?}", &tenths[..25]);
}

#[tokio::test]
async fn a_waiting_call_takes_over_from_a_worker_that_died() {
    let server = server();
    let engine = engine_with(&server, short().on_conflict(OnConflict::Wait(Duration::from_secs(10))));
    crash_job(&engine).await;
    let ran = job(&engine).run(async |attempt| Ok::<_, Error>((attempt.number(), attempt.is_takeover())));
    assert_eq!(ran.await.expect("a takeover"), (2, true));
}

#[tokio::test]
async fn at_its_limit_a_waiting_call_gets_the_conflict() {
    let server = server();
    let limit = Duration::from_millis(600);
    let engine = engine_with(&server, waiting(limit));
    let (began, begins) = tokio::sync::oneshot::channel();
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let holder = job(&engine).run(async |_| {
        began.send(()).unwrap();
        ended.await.unwrap();
        Ok::<u32, Error>(1)
    });
    let waiter = async {
        begins.await.unwrap();
        let since = Instant::now();
        let result = job(&engine).run(async |_| Ok::<u32, Error>(2)).await;
        assert_eq!(kind(result), ErrorKind::InFlight);
        assert!(since.elapsed() >= limit);
        end.send(()).unwrap();
    };
    let (held, ()) = tokio::join!(holder, waiter);
    assert_eq!(held.expect("it ran"), 1);
}
