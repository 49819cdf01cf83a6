//! The number of commands that each kind of call sends, since every round trip adds latency.

use std::time::Duration;

use idem::{Error, ErrorKind};
use test_support::Monitor;

use crate::lease_support::short;
use crate::support::{engine, engine_with, kind, server};

/// The commands that a call sent, by name.
fn names(monitor: &Monitor) -> Vec<String> {
    monitor.sync().expect("the monitor");
    monitor.take().expect("the monitor").into_iter().filter(|c| !c.is_from_script()).map(|c| c.name()).collect()
}

#[tokio::test]
async fn each_kind_of_call_sends_exactly_the_expected_commands() {
    let server = server();
    let complete = server.completion_command();
    let engine = engine(&server);
    let operation = |key| engine.operation("count").key(key).fingerprint(&());
    let run = async |key| operation(key).run(async |_| Ok::<_, Error>(1)).await;
    // Load the scripts, whose source is sent only the first time.
    operation("warm").run(async |_| Err::<(), _>(Failed(None))).await.unwrap_err();
    run("warm").await.unwrap();

    let monitor = Monitor::start(&server).expect("a monitor");
    run("a").await.unwrap();
    assert_eq!(names(&monitor), ["SET", complete], "first call");

    run("a").await.unwrap();
    assert_eq!(names(&monitor), ["SET"], "replay");

    operation("b").run(async |_| Err::<(), _>(Failed(None))).await.unwrap_err();
    assert_eq!(names(&monitor), ["SET", "EVALSHA"], "released");
    run("b").await.unwrap();
    assert_eq!(names(&monitor), ["SET", "EVALSHA", complete], "retry after a release");

    let (started, running) = tokio::sync::oneshot::channel();
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let first = operation("c").run(async |_| {
        started.send(()).unwrap();
        ended.await.unwrap();
        Ok::<_, Error>(1)
    });
    let meanwhile = async {
        running.await.unwrap();
        let _ = names(&monitor);
        assert_eq!(kind(run("c").await), ErrorKind::InFlight);
        assert_eq!(names(&monitor), ["SET", "PTTL", "GET"], "conflict, in two round trips");
        // The record alone reveals a mismatch, even while it is in flight.
        let other = engine.operation("count").key("c").fingerprint(&1);
        assert_eq!(kind(other.run(async |_| Ok::<_, Error>(1)).await), ErrorKind::Mismatch);
        assert_eq!(names(&monitor), ["SET"], "mismatch");
        end.send(()).unwrap();
    };
    let (first, ()) = tokio::join!(first, meanwhile);
    first.unwrap();
}

#[tokio::test]
async fn five_hundred_duplicates_in_one_process_send_two_commands_and_later_ones_none() {
    use futures_util::future::join_all;
    use idem::{CachedStore, OnConflict, Policy, RedisStore};

    use crate::support::{Runs, patient};

    let server = server();
    let complete = server.completion_command();
    let store = RedisStore::from_url(&server.url()).expect("a URL");
    let store = CachedStore::new(store, 1 << 20, Duration::from_mins(1));
    let policy = Policy::new().on_conflict(OnConflict::Wait(Duration::from_mins(1)));
    let engine = patient(store).policy(policy).build().expect("a valid policy");
    let runs = Runs::default();
    let operation = |key, arguments| engine.operation("count").key(key).fingerprint(&arguments);
    let run = async |key, arguments| {
        let body = async |_| {
            tokio::task::yield_now().await;
            Ok::<_, Error>(runs.add())
        };
        operation(key, arguments).run(body).await
    };
    assert_eq!(run("warm", 1).await.unwrap(), 1);

    let monitor = Monitor::start(&server).expect("a monitor");
    for result in join_all((0..500).map(|_| run("a", 1))).await {
        assert_eq!(result.unwrap(), 2);
    }
    assert_eq!(names(&monitor), ["SET", complete]);
    assert_eq!(run("a", 1).await.unwrap(), 2);
    assert_eq!(names(&monitor), [""; 0], "replayed from memory");
    assert_eq!(kind(run("a", 2).await), ErrorKind::Mismatch);
}

#[tokio::test]
async fn an_idle_engine_sends_nothing() {
    let server = server();
    let engine = engine_with(&server, short());
    let run = || engine.operation("count").key("a").fingerprint(&()).run(async |_| Ok::<_, Error>(1));
    run().await.unwrap();
    let monitor = Monitor::start(&server).expect("a monitor");
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_eq!(names(&monitor), [""; 0]);
    run().await.unwrap();
    assert_eq!(names(&monitor), ["SET"]);
}

#[derive(Debug, thiserror::Error)]
#[error("failed")]
struct Failed(Option<Error>);

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self(Some(error))
    }
}
