//! Code that never ends. On a busy machine any step can be the one that exceeds the limit, so no test names the step.

use std::future::pending;
use std::process::Command;
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::testing::{Simulation, crash_point};
use idem::{Error, idempotent};
use tokio::task::{spawn_blocking, yield_now};

use crate::bank::{Bank, assert_fails, simulation};

const LIMIT: Duration = Duration::from_millis(300);
const EXCEEDED: &str = "did not finish within the real-time limit of 300ms";

fn on_both_clocks() -> [Simulation<'static, Bank>; 2] {
    [simulation(), Simulation::with_io(async |_| Bank::default())].map(|simulation| simulation.time_limit(LIMIT))
}

#[idempotent(
    name = "limits.charge", key = order, skip(bank), unknown = |_| false,
    recover = bank.find("charge"), recover_after = "at once",
)]
async fn charge(bank: &Bank, order: u32) -> Result<(), Error> {
    bank.book("charge").await;
    Ok(())
}

#[test]
fn stops_a_blocking_task_that_never_ends() {
    let (_until_the_test_ends, receiver) = mpsc::channel::<()>();
    let receiver = Arc::new(Mutex::new(receiver));
    let call = async |bank: &Bank| {
        let receiver = Arc::clone(&receiver);
        let (started, wait) = tokio::sync::oneshot::channel();
        spawn_blocking(move || {
            let _ = started.send(());
            receiver.lock().unwrap().recv()
        });
        wait.await.unwrap();
        charge(bank, 1).await
    };
    for simulation in on_both_clocks() {
        assert_fails(simulation.explore(call, async |_, ()| {}), "a `spawn_blocking` task that keeps running");
    }
    let simulation = simulation().time_limit(LIMIT);
    assert_fails(simulation.crash_at_every_await(call, async |_, _| {}), EXCEEDED);
    assert_fails(simulation.duplicates(1, &[()], async |bank, ()| call(bank).await, async |_| {}), EXCEEDED);
}

#[test]
fn a_crash_waits_for_a_blocking_task_that_ends_with_the_app() {
    let simulation = Simulation::with_io(async |_| Bank::default()).app(async |_, _| {
        let (sender, receiver) = mpsc::channel::<()>();
        let held_by_task = sender.clone();
        tokio::spawn(async move {
            let _sender = held_by_task;
            pending::<()>().await;
        });
        spawn_blocking(move || receiver.recv());
        sender
    });
    let check = async |(_, bank): &(mpsc::Sender<()>, Bank), ()| assert_eq!(bank.entries(), ["charge"]);
    simulation.explore(async |(_, bank)| charge(bank, 1).await, check).unwrap();
}

#[test]
fn stops_a_retry_that_polls_without_sleeping() {
    for yields in [false, true] {
        let poll = async |bank: &Bank| {
            while charge(bank, 1).await.is_err() {
                if yields {
                    yield_now().await;
                }
            }
            Ok::<_, Error>(())
        };
        assert_fails(
            simulation().time_limit(LIMIT).explore(poll, async |_, ()| {}),
            "polls or yields without sleeping",
        );
    }
}

#[test]
fn stops_a_background_task_that_only_yields() {
    let call = async |bank: &Bank| {
        tokio::spawn(async {
            loop {
                yield_now().await;
            }
        });
        charge(bank, 1).await
    };
    assert_fails(simulation().time_limit(LIMIT).crash_at_every_await(call, async |_, _| {}), EXCEEDED);
}

#[test]
fn stops_a_call_or_a_setup_that_waits_forever_on_the_real_clock() {
    let [_, real] = on_both_clocks();
    assert_fails(real.explore(async |_| pending::<Result<(), Error>>().await, async |_, ()| {}), EXCEEDED);
    let stuck = Simulation::with_io(async |_| pending::<()>().await).time_limit(LIMIT);
    assert_fails(stuck.duplicates(1, &[()], async |(), ()| {}, async |()| {}), EXCEEDED);
}

#[test]
fn accepts_an_unlimited_time() {
    let call = async |_: &Bank| crash_point("working").await;
    assert_eq!(simulation().time_limit(Duration::MAX).crash_at_every_await(call, async |_, ()| {}).unwrap(), 2);
}

#[test]
fn exits_the_process_if_the_thread_is_blocked() {
    const CHILD: &str = "IDEM_KIT_BLOCKS";
    if std::env::var_os(CHILD).is_some() {
        let block = async |_: &Bank| loop {
            std::thread::park();
        };
        // This returns only if a busy machine made the setup exceed the limit.
        loop {
            let _ = simulation().time_limit(LIMIT).crash_at_every_await(block, async |_, ()| {});
        }
    }
    let name = "limits::exits_the_process_if_the_thread_is_blocked";
    let child =
        Command::new(std::env::current_exe().unwrap()).args(["--exact", name]).env(CHILD, "1").output().unwrap();
    let stderr = String::from_utf8_lossy(&child.stderr);
    assert_eq!(child.status.code(), Some(101));
    assert!(stderr.contains("exceeded the real-time limit of 300ms and is blocking its thread"), "{stderr}");
}
