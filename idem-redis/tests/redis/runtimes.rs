//! One engine on many runtimes.

use std::time::Duration;

use idem::{Engine, Error};
use tokio::runtime::{Builder, Runtime};

use crate::fault_support::{call, eventually};
use crate::lease_support::short;
use crate::support::{LEASE, Runs, engine, server};

/// Tokio's paused clock auto-advances while a test waits only for I/O, which fires every timeout.
#[tokio::test(start_paused = true)]
async fn a_paused_clock_works_in_memory_and_redis_works_once_it_is_resumed() {
    let in_memory = Engine::in_memory();
    call(&in_memory, "k", &Runs::default()).await.expect("executed");
    tokio::time::resume();
    let server = server();
    let engine = engine(&server);
    for key in ["a", "b", "a"] {
        call(&engine, key, &Runs::default()).await.expect("a result");
    }
}

fn runtime(number: usize) -> Runtime {
    let mut builder =
        if number.is_multiple_of(2) { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.worker_threads(2).enable_all().build().expect("a runtime")
}

/// Makes a call that lasts for two leases, and must neither hang nor lose its lease.
async fn two_leases(engine: &Engine, key: &str) {
    let call = engine.operation("runtimes").policy(short()).key(key).fingerprint(&());
    let call = call.run(async |attempt| {
        tokio::time::sleep(LEASE * 2).await;
        assert_eq!(attempt.loss(), None);
        Ok::<_, Error>(())
    });
    tokio::time::timeout(Duration::from_secs(20), call).await.expect("no hang").expect("executed");
}

#[test]
fn one_engine_serves_concurrent_and_successive_runtimes() {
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
                    // Leave a call running, so that it is dropped with its runtime.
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
        // The dropped runtimes closed their connections. This runtime and the renewer thread have at most three each,
        // and the `INFO` query uses one more.
        let connected = || {
            let clients = server.info("clients");
            let count =
                clients.lines().find_map(|line| line.strip_prefix("connected_clients:")?.trim().parse::<u32>().ok());
            count.expect("a count")
        };
        eventually("closed", || connected() <= 7).await;
    });
}
