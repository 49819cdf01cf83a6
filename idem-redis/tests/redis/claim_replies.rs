//! Claims whose reply is late or missing. A body starts only if enough of its lease is known to remain.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use idem::store::StoreErrorKind;
use idem::{Error, ErrorKind, Policy};
use test_support::{Command, Direction, Monitor};

use crate::fault_support::{call, end_lease, eventually};
use crate::lease_support::{KEY, Proxied, crash_job, job, replayed, retry_job, short};
use crate::support::{LEASE, Runs, engine, engine_with, server, value};

/// Returns the record that each `SET` claim of [`job`] tried to write.
fn claims(monitor: &Monitor) -> Vec<String> {
    let commands = monitor.client_commands().expect("the monitor");
    let claim = |command: &Command| {
        // Newer servers also complete a record with `SET`.
        let is_claim = command.name() == "SET" && command.word(2).is_some_and(|record| record.starts_with("1I"));
        (is_claim && command.word(1).as_deref() == Some(KEY)).then(|| command.word(2))
    };
    commands.iter().filter_map(claim).flatten().collect()
}

/// Opens both of the engine's shared connections, and loads its scripts into the server.
async fn connected(remote: &Proxied) {
    let released = remote.engine.operation("warm").key("released").fingerprint(&());
    let released = released.run(async |_| Err::<(), Box<dyn std::error::Error>>("released".into()));
    let runs = Runs::default();
    // The calls are concurrent, because a call waits for a new connection only while none is open.
    let (released, executed) = tokio::join!(released, call(&remote.engine, "warm", &runs));
    released.expect_err("the body's error");
    executed.expect("executed");
}

#[tokio::test]
async fn a_claim_with_a_late_reply_is_released_and_retried() {
    assert_released_and_retried().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_with_a_late_reply_is_released_and_retried_on_a_multi_thread_runtime() {
    assert_released_and_retried().await;
}

async fn assert_released_and_retried() {
    let server = server();
    let lease = Duration::from_secs(1);
    let a = Proxied::with_timeout(&server, short().lease(lease), Duration::from_secs(10));
    // The first delay leaves too little of the lease to start the body, and the second exceeds the lease.
    for late in [lease * 8 / 10, lease * 12 / 10] {
        server.command(&["FLUSHALL"]).expect("FLUSHALL");
        connected(&a).await;
        let monitor = Monitor::start(&server).expect("a monitor");
        a.proxy.hold(Direction::ToClient, true);
        let runs = Runs::default();
        let delivered_at = OnceLock::<Instant>::new();
        let claimed = job(&a.engine).run(async |attempt| {
            runs.add();
            let granted = attempt.remaining() + delivered_at.get().expect("a reply has arrived").elapsed();
            assert!(granted > lease * 8 / 10, "{granted:?}");
            Ok::<_, Error>((attempt.number(), attempt.is_takeover()))
        });
        let deliver = async {
            eventually("claimed", || value(&server, KEY).is_some()).await;
            tokio::time::sleep(late).await;
            delivered_at.get_or_init(Instant::now);
            a.proxy.hold(Direction::ToClient, false);
        };
        let (claimed, ()) = tokio::join!(claimed, deliver);
        assert_eq!(claimed.expect("executed"), (1, false), "a withdrawn claim causes no takeover");
        assert_eq!(runs.count(), 1);
        let claims = claims(&monitor);
        assert_eq!(claims.len(), 2, "{claims:?}");
        assert_ne!(claims[0][40..62], claims[1][40..62], "a new token after a reply");
    }
}

/// Whatever the network does, a body begins with a third of its lease at least, or not at all.
#[tokio::test]
async fn no_body_begins_with_less_than_a_third_of_its_lease() {
    let cases = [0, 3, 5, 6, 7, 8, 11].map(|tenths| (tenths, server()));
    let cases = cases.iter().map(async |&(tenths, ref server)| {
        let b = engine(server);
        let a = Proxied::with_timeout(server, short(), Duration::from_secs(10));
        connected(&a).await;
        a.proxy.delay(Direction::ToClient, LEASE * tenths / 10);
        let mut left = None;
        let claimed = job(&a.engine).run(async |attempt| {
            left = Some(attempt.remaining());
            Ok::<_, Error>(1)
        });
        match claimed.await {
            Ok(_) => {
                assert!(tenths < 7, "{tenths} tenths");
                // Allow for the time that passes before the body reads its lease.
                assert!(
                    left.expect("it ran") + Duration::from_millis(20) > LEASE / 3,
                    "{left:?} after {tenths} tenths"
                );
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable), "{tenths} tenths");
                assert!(left.is_none() && tenths > 3, "{tenths} tenths");
                let next = retry_job(&b, 2).await;
                assert!(!next.is_takeover(), "no earlier body ran: {tenths} tenths");
            }
        }
    });
    futures_util::future::join_all(cases).await;
}

#[tokio::test]
async fn retry_after_never_exceeds_the_callers_own_lease() {
    let server = server();
    let a = engine_with(&server, Policy::new().lease(Duration::from_mins(1)));
    let b = engine_with(&server, short());
    let wait = async || {
        let error = job(&b).run(async |_| Ok::<_, Error>(2)).await.expect_err("in flight");
        assert_eq!(error.kind(), ErrorKind::InFlight);
        error.retry_after().expect("a retry delay")
    };
    let owner = job(&a).run(async |_| {
        assert!(wait().await <= LEASE, "the holder's lease is longer");
        server.command(&["PEXPIRE", KEY, "999999999"]).expect("PEXPIRE");
        assert!(wait().await <= LEASE, "the server's clock stepped back");
        Ok::<_, Error>(1)
    });
    assert_eq!(owner.await.unwrap(), 1);
}

/// The claim reads a crashed attempt's record. Before it can query the remaining lease, another call takes over and
/// completes, so the claim must replay that result instead of reporting a conflict.
#[tokio::test]
async fn a_record_that_completes_between_two_reads_is_replayed() {
    let server = server();
    let a = Proxied::with_timeout(&server, short(), Duration::from_secs(10));
    let b = engine(&server);
    connected(&a).await;
    crash_job(&b).await;
    a.proxy.hold(Direction::ToClient, true);
    let duplicate = replayed(&a.engine);
    let takeover = async {
        eventually("the first read", || a.proxy.held(Direction::ToClient) > 0).await;
        a.proxy.hold(Direction::ToServer, true);
        a.proxy.hold(Direction::ToClient, false);
        eventually("the second read is in flight", || a.proxy.held(Direction::ToServer) > 0).await;
        end_lease(&server, KEY);
        assert!(retry_job(&b, 2).await.is_takeover());
        a.proxy.hold(Direction::ToServer, false);
    };
    let (result, ()) = tokio::join!(duplicate, takeover);
    assert_eq!(result, 2);
}

/// A claim that gets no reply is retried unchanged, so that it recognizes its own record.
#[tokio::test]
async fn a_claim_is_retried_with_the_same_token_until_it_gets_a_reply() {
    let server = server();
    let policy = short().lease(Duration::from_secs(30));
    let a = Proxied::with_timeout(&server, policy, Duration::from_secs(20));
    connected(&a).await;
    let monitor = Monitor::start(&server).expect("a monitor");
    // A server that pauses writes still completes a handshake, so only the replies to claims are lost.
    let pause = || server.accepts(&["CLIENT", "PAUSE", "60000", "WRITE"]).expect("CLIENT PAUSE");
    let unpause = || server.accepts(&["CLIENT", "UNPAUSE"]).expect("CLIENT UNPAUSE");
    pause();
    let runs = Runs::default();
    let claimed = job(&a.engine).run(async |attempt| {
        runs.add();
        Ok::<_, Error>((attempt.number(), attempt.is_takeover()))
    });
    let cuts = async {
        for made in 1..=3 {
            eventually("a claim waits", || server.info("clients").contains("blocked_clients:1")).await;
            let swallowed = a.proxy.swallowed(Direction::ToClient);
            a.proxy.black_hole(Direction::ToClient, true);
            unpause();
            eventually("its reply is lost", || a.proxy.swallowed(Direction::ToClient) > swallowed).await;
            assert_eq!(claims(&monitor).len(), made);
            pause();
            a.heal();
        }
        unpause();
        eventually("claimed once more", || claims(&monitor).len() == 4).await;
    };
    let (claimed, ()) = tokio::join!(claimed, cuts);
    assert_eq!(claimed.unwrap(), (1, false), "the retry recognized its own claim");
    assert_eq!(runs.count(), 1);
    let claims = claims(&monitor);
    assert!(claims.windows(2).all(|pair| pair[0] == pair[1]), "{claims:?}");
}

/// No side effect can have happened, so the next call need not wait for the lease to expire.
#[tokio::test]
async fn a_call_that_is_dropped_before_its_body_began_frees_its_key_at_once() {
    let server = server();
    let lease = Duration::from_mins(1);
    let a = Proxied::new(&server, short().lease(lease));
    connected(&a).await;
    a.proxy.hold(Direction::ToClient, true);
    let runs = Runs::default();
    let claim = job(&a.engine).run(async |_| Ok::<_, Error>(runs.add()));
    let claimed = eventually("claimed", || value(&server, KEY).is_some());
    tokio::select! {
        _ = claim => panic!("the call returned without a reply"),
        () = claimed => {}
    }
    eventually("released", || value(&server, KEY).is_some_and(|record| record.starts_with(b"1R"))).await;
    let next = retry_job(&engine(&server), 2).await;
    assert_eq!((next.number(), next.is_takeover()), (1, false));
    assert_eq!(runs.count(), 0);
}
