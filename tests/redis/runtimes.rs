//! Many leases at once, and one engine on many runtimes.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use idem::{Engine, Error, Policy, metrics};
use metrics_util::debugging::DebuggingRecorder;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;

use crate::actors::short;
use crate::support::{LEASE, Runs, engine, keys, server};
use crate::trouble::{Counts, builder_at, call, eventually, warm};

/// Tokio's paused clock jumps ahead while a test waits for IO alone, and with it every time-out.
#[tokio::test(start_paused = true)]
async fn a_paused_clock_works_in_memory_and_redis_works_once_it_is_resumed() {
    let in_memory = Engine::in_memory();
    call(&in_memory, "k", &Runs::default()).await.expect("executed");
    tokio::time::resume();
    let server = server();
    let engine = engine(&server);
    for key in ["a", "b", "a"] {
        call(&engine, key, &Runs::default()).await.expect("given");
    }
}

#[tokio::test]
async fn ten_thousand_leases_are_renewed_by_one_renewer_and_none_is_lost() {
    const MANY: u32 = 10_000;
    const FEW: usize = 100;
    // Long enough for the renewals of a debug build on a machine that has more to do.
    let lease = Duration::from_secs(10);
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let policy = Policy::new().lease(lease).retention(Duration::from_secs(600));
    let engine = builder_at(&server.url(), true).policy(policy).store_timeout(Duration::from_secs(30)).build().unwrap();
    warm(&engine).await;
    drop(counts.take());
    let tasks = Handle::current().metrics().num_alive_tasks();

    // All are held at once. Few begin or end at once: one task that is woken by thousands of futures polls them all,
    // again and again, for the few that its budget lets go on.
    let begin = Semaphore::new(FEW);
    let end = Semaphore::new(0);
    let leased = async |number: u32| {
        let beginning = begin.acquire().await.expect("open");
        let mut ending = None;
        let call = engine.operation("many").key(&number).fingerprint(&());
        let call = call.run(async |attempt| {
            drop(beginning);
            tokio::select! {
                loss = attempt.lost() => panic!("{number}: {loss:?}"),
                permit = end.acquire() => ending = permit.ok(),
            }
            Ok::<_, Error>(number)
        });
        call.await
    };
    let mut held: FuturesUnordered<_> = (0..MANY).map(leased).collect();
    let all_run = async {
        // The deadline applies to each step, because a busy machine can take much longer for all of them.
        for claimed in (0..=i64::from(MANY)).step_by(FEW) {
            eventually("more run", || keys(&server) >= claimed).await;
        }
        // A renewal is a task while it is on its way.
        eventually("no task each", || Handle::current().metrics().num_alive_tasks() < tasks + FEW).await;
        tokio::time::sleep(lease * 3).await;
        end.add_permits(FEW);
    };
    let complete = async {
        while let Some(ended) = held.next().await {
            ended.expect("executed");
        }
    };
    tokio::join!(complete, all_run);
    let counted = counts.take();
    assert_eq!(counted.sum(metrics::CALLS, &[("outcome", "executed")]), u64::from(MANY));
    for never in [metrics::LEASES_LOST, metrics::TAKEOVERS, metrics::LOST_RECORDS, metrics::STORE_ERRORS] {
        assert_eq!(counted.sum(never, &[]), 0, "{never}");
    }
}

fn runtime(number: usize) -> Runtime {
    let mut builder =
        if number.is_multiple_of(2) { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.worker_threads(2).enable_all().build().expect("a runtime")
}

/// One call of two leases, which must neither hang nor lose its lease.
async fn two_leases(engine: &Engine, key: &str) {
    let lease = LEASE * 2;
    let policy = short().lease(lease);
    let call = engine.operation("runtimes").policy(policy).key(key).fingerprint(&());
    let call = call.run(async |attempt| {
        tokio::time::sleep(lease * 2).await;
        assert_eq!(attempt.loss(), None);
        Ok::<_, Error>(())
    });
    tokio::time::timeout(Duration::from_secs(20), call).await.expect("no hang").expect("executed");
}

#[test]
fn one_engine_serves_runtimes_at_once_and_one_after_another() {
    let server = server();
    let engine = engine(&server);
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let engine = &engine;
            scope.spawn(move || {
                for round in 0..5 {
                    let runtime = runtime(thread + round);
                    let key = format!("{thread} {round}");
                    runtime.block_on(two_leases(engine, &key));
                    // What still runs goes down with its runtime.
                    let hangs = engine.operation("runtimes").key(&(key + " hangs")).fingerprint(&());
                    runtime.spawn(hangs.run(async |_| std::future::pending::<Result<(), Error>>().await));
                    runtime.block_on(tokio::task::yield_now());
                    drop(runtime);
                }
            });
        }
    });
    let last = runtime(0);
    last.block_on(async {
        two_leases(&engine, "last").await;
        // The others took their connections along. What is left: this one's and the renewer thread's, three each at
        // most, and the look itself.
        let connected = || {
            let clients = server.info("clients");
            let count =
                clients.lines().find_map(|line| line.strip_prefix("connected_clients:")?.trim().parse::<u32>().ok());
            count.expect("a count")
        };
        eventually("closed", || connected() <= 7).await;
    });
}
