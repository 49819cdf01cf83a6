//! Results are stored with `SET … IFEQ` where the server supports it, with the same replies as the script.

use idem_core::Store;
use idem_core::conformance::Intent;
use idem_core::protocol::{ClaimReply, Complete, CompleteReply, InspectReply};
use idem_core::record::Corrupt;
use idem_core::store::StoreError;
use idem_redis::{RedisStore, RedisStoreBuilder};
use test_support::{Command, Monitor, Proxy, RedisServer, find_program};

use crate::callers::MAX_WAIT;
use crate::servers::{is_redis_6, run, server};

/// A default store and one that only uses scripts.
fn stores(url: &str) -> [RedisStore; 2] {
    let builder = || RedisStoreBuilder::from_url(url).unwrap();
    [builder(), builder().scripts_only()].map(|builder| {
        let mut store = builder.build().unwrap();
        store.set_timeout(MAX_WAIT);
        store
    })
}

/// Claims a new key and returns its completion.
async fn claimed(store: &RedisStore) -> Complete {
    let intent = Intent::new();
    let mut claim = intent.claim();
    claim.ttl = 600_000;
    let ClaimReply::Acquired(grant) = store.claim(&claim).await.unwrap() else { panic!("the key is new") };
    let mut complete = intent.complete(&claim, grant, "7", true);
    complete.retention = 60_000;
    complete
}

fn key(complete: &Complete) -> String {
    format!("idem:{{{}}}", complete.identity.text())
}

async fn commands_of_a_completion(store: &RedisStore, server: &RedisServer) -> Vec<String> {
    store.complete(&claimed(store).await).await.unwrap();
    let complete = claimed(store).await;
    let monitor = Monitor::start(server).unwrap();
    assert_eq!(store.complete(&complete).await.unwrap(), CompleteReply::Completed);
    let names = monitor.client_commands().unwrap().iter().map(Command::name).collect();
    assert_eq!(store.read(&complete.identity).await.unwrap().record, Some(complete.finished()));
    assert!((1..=60_000).contains(&server.command(&["PTTL", &key(&complete)]).unwrap().int().unwrap()));
    names
}

#[tokio::test]
async fn a_completion_is_one_command_and_scripts_only_disables_ifeq() {
    let server = server();
    for permission in ["+info", "-info"] {
        run(&server, &format!("ACL SETUSER default {permission}"));
        let [default, scripts_only] = stores(&server.url());
        assert_eq!(commands_of_a_completion(&default, &server).await, [server.completion_command()]);
        assert_eq!(commands_of_a_completion(&scripts_only, &server).await, ["EVALSHA"]);
    }
}

#[tokio::test]
async fn a_retry_sends_the_result_once() {
    let server = server();
    let [store, _] = stores(&server.url());
    let mut complete = claimed(&store).await;
    complete.is_retry = true;
    assert_eq!(store.complete(&complete).await.unwrap(), CompleteReply::Completed);
    let monitor = Monitor::start(&server).unwrap();
    assert_eq!(store.complete(&complete).await.unwrap(), CompleteReply::Already);
    assert_eq!(monitor.client_commands().unwrap().iter().map(Command::name).collect::<Vec<_>>(), ["EVALSHA"]);
}

#[tokio::test]
async fn a_server_that_rejects_writes_still_recognizes_a_stored_result() {
    let server = server();
    // Redis 6.2 does not apply `min-replicas-to-write` to scripts.
    let settings: &[_] = if is_redis_6(&server) { &["maxmemory"] } else { &["maxmemory", "min-replicas-to-write"] };
    for store in stores(&server.url()) {
        for setting in settings {
            let stored = claimed(&store).await;
            let pending = claimed(&store).await;
            store.complete(&stored).await.unwrap();
            run(&server, &format!("CONFIG SET {setting} 1"));
            assert_eq!(store.complete(&stored).await.unwrap(), CompleteReply::Already);
            // A full server stores the result of a call that it has admitted.
            if *setting != "maxmemory" {
                assert!(matches!(store.complete(&pending).await, Err(StoreError::Unavailable(_))));
                run(&server, &format!("CONFIG SET {setting} 0"));
            }
            assert_eq!(store.complete(&pending).await.unwrap(), CompleteReply::Completed);
            run(&server, &format!("CONFIG SET {setting} 0"));
        }
    }
}

#[tokio::test]
async fn a_key_of_another_type_is_not_overwritten() {
    let server = server();
    for store in stores(&server.url()) {
        let complete = claimed(&store).await;
        run(&server, &format!("DEL {}", key(&complete)));
        assert_eq!(store.read(&complete.identity).await.unwrap().record, None);
        run(&server, &format!("RPUSH {} item", key(&complete)));
        assert_eq!(store.complete(&complete).await.unwrap(), CompleteReply::Corrupt(Corrupt::ForeignType));
        assert_eq!(store.read(&complete.identity).await.unwrap().reply, InspectReply::Corrupt(Corrupt::ForeignType));
    }
}

/// The versions differ when `IDEM_REDIS_SERVER` names a newer server than the system's.
#[tokio::test]
async fn a_call_completes_after_a_failover_to_another_version() {
    let tested = server();
    let system =
        find_program("redis-server").map_or_else(server, |path| RedisServer::builder().program(path).start().unwrap());
    let proxy = Proxy::start(tested.port()).unwrap();
    let [store, _] = stores(&proxy.url());
    for next in [&system, &tested] {
        let complete = claimed(&store).await;
        // An older server can't replicate from a newer one.
        next.accepts(&[b"SET".as_slice(), key(&complete).as_bytes(), &complete.record.to_bytes(), b"PX", b"60000"])
            .unwrap();
        proxy.retarget(next.port());
        proxy.cut();
        assert!(matches!(store.complete(&complete).await, Err(StoreError::Ambiguous(_))));
        assert_eq!(store.complete(&complete).await.unwrap(), CompleteReply::Completed);
        assert_eq!(commands_of_a_completion(&store, next).await, [next.completion_command()]);
    }
}
