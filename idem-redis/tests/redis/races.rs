//! Concurrent calls with the same key. One runs, and a conflict or a mismatch leaves its record unchanged.

use std::sync::Arc;
use std::time::Duration;

use idem::{Engine, Error, ErrorKind};
use rand::RngExt as _;
use test_support::Monitor;
use tokio::sync::Barrier;

use crate::fault_support::{LONG_LEASE, engine_at};
use crate::support::{Runs, engine, kind, pttl, server, value};

async fn call(engine: &Engine, runs: &Runs, key: &str, busy: Duration) -> Result<String, Error> {
    let operation = engine.operation("race").key(key).fingerprint(&());
    operation
        .run(async |_| {
            runs.add();
            tokio::time::sleep(busy).await;
            Ok(format!("result of {key}"))
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_64_concurrent_first_calls_from_two_engines_one_runs() {
    let server = server();
    let engines = [engine(&server), engine(&server)];
    let runs = Arc::new(Runs::default());
    for round in 0..200 {
        let barrier = Arc::new(Barrier::new(64));
        let calls: Vec<_> = (0..64)
            .map(|caller| {
                let engine = engines[caller % 2].clone();
                let runs = Arc::clone(&runs);
                let barrier = Arc::clone(&barrier);
                tokio::spawn(async move {
                    barrier.wait().await;
                    call(&engine, &runs, &format!("round {round}"), Duration::from_millis(20)).await
                })
            })
            .collect();
        let mut succeeded = 0;
        for ended in calls {
            match ended.await.expect("no panic") {
                Ok(value) => {
                    assert_eq!(value, format!("result of round {round}"));
                    succeeded += 1;
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight),
            }
        }
        assert!(succeeded >= 1);
        assert_eq!(runs.count(), round + 1);
    }
}

#[tokio::test]
async fn the_first_write_to_a_record_is_conditional() {
    let server = server();
    let engine = engine(&server);
    let monitor = Monitor::start(&server).expect("a monitor");
    call(&engine, &Runs::default(), "a", Duration::ZERO).await.unwrap();
    let commands = monitor.client_commands().expect("the monitor");
    let first = commands.iter().find(|command| command.word(1).as_deref() == Some("idem:{race::a}"));
    let words = first.expect("a write").words().iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>();
    assert_eq!(words[0], "SET");
    assert_eq!(&words[3..], ["NX", "GET", "PX", "60000"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_duplicate_receives_the_claim_as_a_result() {
    let server = server();
    let engine = engine(&server);
    for round in 0..4 {
        let text = format!("text {round}");
        let json = format!("json {round}");
        let duplicates: Vec<_> = (0..50)
            .map(|_| {
                let engine = engine.clone();
                let text = text.clone();
                let json = json.clone();
                let offset = Duration::from_millis(rand::rng().random_range(0..150));
                tokio::spawn(async move {
                    tokio::time::sleep(offset).await;
                    let result = call(&engine, &Runs::default(), &text, Duration::from_millis(75)).await;
                    let operation = engine.operation("race").key(&json).fingerprint(&());
                    let value = operation
                        .run(async |_| {
                            tokio::time::sleep(Duration::from_millis(75)).await;
                            Ok::<_, Error>(serde_json::json!({"of": 1}))
                        })
                        .await;
                    (result, value)
                })
            })
            .collect();
        for duplicate in duplicates {
            let (result, value) = duplicate.await.expect("no panic");
            match result {
                Ok(result) => assert_eq!(result, format!("result of {text}")),
                Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight),
            }
            match value {
                Ok(value) => assert_eq!(value, serde_json::json!({"of": 1})),
                Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight),
            }
        }
    }
}

#[tokio::test]
async fn a_conflict_or_a_mismatch_leaves_the_record_unchanged() {
    let server = server();
    // A renewal during the test would extend the TTL.
    let [a, b] = [(); 2].map(|()| engine_at(&server.url(), LONG_LEASE));
    let runs = Runs::default();
    let key = "idem:{guarded::k}";
    let operation = |engine: &Engine, payload: u8| engine.operation("guarded").key("k").fingerprint(&payload);
    let run =
        async |engine: &Engine, payload| operation(engine, payload).run(async |_| Ok::<_, Error>(runs.add())).await;

    let (started, running) = tokio::sync::oneshot::channel();
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let first = operation(&a, 1).run(async |_| {
        started.send(()).unwrap();
        ended.await.unwrap();
        Ok::<_, Error>(runs.add())
    });
    let meanwhile = async {
        running.await.unwrap();
        let before = value(&server, key);
        let ttl = pttl(&server, key);
        assert_eq!(kind(run(&b, 1).await), ErrorKind::InFlight);
        assert_eq!(kind(run(&b, 1).await), ErrorKind::InFlight);
        assert_eq!(kind(run(&b, 2).await), ErrorKind::Mismatch);
        assert_eq!(value(&server, key), before);
        let later = pttl(&server, key);
        assert!(later <= ttl && ttl - later < 5_000, "{ttl} then {later}");
        end.send(()).unwrap();
    };
    let (first, ()) = tokio::join!(first, meanwhile);
    assert_eq!(first.unwrap(), 1);

    let completed = value(&server, key);
    assert_eq!(kind(run(&b, 2).await), ErrorKind::Mismatch);
    assert_eq!(run(&b, 1).await.unwrap(), 1);
    assert_eq!(value(&server, key), completed);
    assert_eq!(runs.count(), 1);
}
