//! Graceful shutdowns, and runtimes that are dropped during a call. Each variant runs in its own process, which must
//! exit successfully, print no panic, and leave its key free after one lease.

use std::future::Future;
use std::pin::Pin;
use std::process::Stdio;
use std::time::{Duration, Instant};

use idem::{Engine, Error, Policy, RedisStore};
use test_support::{Direction, Proxy, RedisServer};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

use crate::fault_support::MAX_WAIT;
use crate::lease_support::{KEY, assert_expires_within, job, short};
use crate::support::{LEASE, child, engine_with, patient, server};

const CHILD: &str = "IDEM_TEST_CLOSING";

/// Each process runs at most one body.
static BODY_BEGAN: Notify = Notify::const_new();

/// A name, and what the process does.
type Variant = (&'static str, fn(Engine));

const VARIANTS: &[Variant] = &[
    ("a current-thread runtime is dropped under a running body", |engine| {
        let runtime = current_thread();
        runtime.block_on(begun(hanging(&engine)));
    }),
    ("a multi-thread runtime is dropped under a spawned call", |engine| {
        let runtime = multi_thread();
        runtime.block_on(spawned(&engine));
    }),
    ("a runtime is shut down in the background", |engine| {
        let runtime = multi_thread();
        runtime.block_on(spawned(&engine));
        runtime.shutdown_background();
    }),
    ("a runtime is shut down with a timeout", |engine| {
        let runtime = multi_thread();
        runtime.block_on(spawned(&engine));
        runtime.shutdown_timeout(Duration::from_millis(50));
    }),
    ("a running call is dropped without a runtime", |engine| {
        let runtime = current_thread();
        let mut call: Pin<Box<dyn Future<Output = ()>>> = Box::pin(hanging(&engine));
        runtime.block_on(begun(&mut call));
        drop(runtime);
        drop(call);
    }),
    ("a call that has not begun its body is dropped without a runtime", |engine| {
        let runtime = current_thread();
        let mut call: Pin<Box<dyn Future<Output = ()>>> = Box::pin(hanging(&engine));
        runtime.block_on(async { assert!(tokio::time::timeout(Duration::ZERO, &mut call).await.is_err()) });
        drop(runtime);
        drop(call);
    }),
    ("a running call is dropped while its thread unwinds", |engine| {
        let unwound = std::thread::spawn(move || {
            let runtime = multi_thread();
            let mut call: Pin<Box<dyn Future<Output = ()>>> = Box::pin(hanging(&engine));
            runtime.block_on(begun(&mut call));
            // Unlike `panic!`, this prints nothing, so any panic on stderr comes from idem.
            std::panic::resume_unwind(Box::new("unwinding"));
        });
        assert!(unwound.join().is_err());
    }),
    ("the engine is dropped before the runtime", |engine| {
        let runtime = multi_thread();
        runtime.block_on(spawned(&engine));
        drop(engine);
        std::thread::sleep(LEASE / 2);
    }),
    ("a shutdown waits for a call that finishes", |engine| {
        let runtime = multi_thread();
        runtime.block_on(async {
            let call = job(&engine).run(async |_| {
                BODY_BEGAN.notify_one();
                tokio::time::sleep(LEASE).await;
                Ok::<u32, Error>(1)
            });
            let call = tokio::spawn(call);
            body_began().await;
            assert_eq!(engine.shutdown(LEASE * 10).await, 0);
            assert_eq!(call.await.expect("no panic").expect("it ran"), 1);
        });
    }),
    ("a shutdown abandons a call that hangs", |engine| {
        let runtime = multi_thread();
        runtime.block_on(async {
            spawned(&engine).await;
            body_began().await;
            assert_eq!(engine.shutdown(Duration::from_millis(50)).await, 1);
        });
    }),
    ("an unused engine is shut down", |engine| {
        assert_eq!(current_thread().block_on(engine.shutdown(Duration::from_secs(10))), 0);
    }),
];

fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn multi_thread() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// A call whose body never ends.
async fn hanging(engine: &Engine) {
    let body = async |_| {
        BODY_BEGAN.notify_one();
        std::future::pending::<Result<u32, Error>>().await
    };
    let _ = job(engine).run(body).await;
}

async fn body_began() {
    tokio::time::timeout(MAX_WAIT, BODY_BEGAN.notified()).await.expect("the body begins");
}

/// Polls a call long enough for its body to start and its lease to be renewed.
async fn begun(call: impl Future<Output = ()>) {
    assert!(tokio::time::timeout(LEASE / 2, call).await.is_err());
}

async fn spawned(engine: &Engine) {
    let engine = engine.clone();
    tokio::spawn(async move { hanging(&engine).await });
    tokio::time::sleep(LEASE / 2).await;
}

#[test]
fn child_that_ends() {
    let Ok(task) = std::env::var(CHILD) else { return };
    let (variant, url) = task.split_once('|').expect("a variant and a URL");
    let store = RedisStore::from_url(url).expect("a URL");
    let engine = patient(store).policy(short()).build().expect("a valid policy");
    let (_, end) = VARIANTS.iter().find(|(name, _)| *name == variant).expect("a variant");
    end(engine);
    println!("ended");
}

/// Runs a variant in a process of its own.
fn assert_clean_exit(variant: &str, url: &str) -> Instant {
    let mut child = child("shutdown::child_that_ends", CHILD, &format!("{variant}|{url}"));
    let child = child.stderr(Stdio::piped()).output().expect("the child starts");
    let stdout = String::from_utf8_lossy(&child.stdout);
    let stderr = String::from_utf8_lossy(&child.stderr);
    assert!(child.status.success() && stdout.contains("ended"), "{variant}: {}\n{stdout}\n{stderr}", child.status);
    assert!(!stderr.contains("panicked"), "{variant}: {stderr}");
    Instant::now()
}

/// Waits for a little more than a lease, after which a call must run or be replayed.
async fn is_free_after_a_lease(server: &RedisServer, policy: Policy, variant: &str, ended: Instant) {
    tokio::time::sleep_until((ended + LEASE + Duration::from_millis(300)).into()).await;
    let result = job(&engine_with(server, policy)).run(async |_| Ok::<u32, Error>(1)).await;
    assert!(result.is_ok(), "{variant}: {result:?}");
}

#[tokio::test]
async fn however_a_process_ends_its_key_is_free_after_one_lease() {
    let ends = VARIANTS.iter().map(|(variant, _)| {
        let server = server();
        let ended = assert_clean_exit(variant, &server.url());
        assert_expires_within(&server, KEY, LEASE);
        (variant, ended, server)
    });
    // Collected first, so that the leases run out concurrently.
    for (variant, ended, server) in ends.collect::<Vec<_>>() {
        is_free_after_a_lease(&server, short(), variant, ended).await;
    }
}

/// An unresponsive server must not block the exit.
#[tokio::test]
async fn a_process_exits_cleanly_even_if_the_server_never_replies() {
    for (variant, _) in VARIANTS.iter().filter(|(variant, _)| !variant.starts_with("a shutdown")) {
        let server = server();
        let proxy = Proxy::start(server.port()).expect("a proxy");
        proxy.black_hole(Direction::ToServer, true);
        assert_clean_exit(variant, &proxy.url());
    }
}
