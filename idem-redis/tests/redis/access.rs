//! The ACL permissions that docs/operating-redis.md lists.

use std::num::NonZeroU32;
use std::time::Duration;

use idem::call::Key;
use idem_core::protocol::InspectReply;
use idem_core::{Engine, Error, ErrorKind, Fallback, Identity, OnConflict, Policy, conformance};
use idem_redis::{RedisStore, RedisStoreBuilder};
use test_support::{RedisServer, Reply};

use crate::callers::MAX_WAIT;

const DOCUMENT: &str = include_str!("../../../docs/operating-redis.md");

#[tokio::test]
async fn the_documented_acl_permissions_suffice() {
    let (server, url) = restricted();
    let for_listings = "+scan +getrange +exists";
    assert!(DOCUMENT.contains(for_listings));
    let words: Vec<_> = ["ACL", "SETUSER", "app"].into_iter().chain(for_listings.split(' ')).collect();
    assert_eq!(server.command(&words).expect("ACL"), Reply::Simple("OK".into()));
    conformance::all(&RedisStore::from_url(&url).expect("a URL")).await;
}

/// Starts a server with the documented user, and returns that user's URL.
fn restricted() -> (RedisServer, String) {
    let server = RedisServer::start().expect("a private redis-server");
    let acl = DOCUMENT.lines().find(|line| line.starts_with("ACL SETUSER")).expect("the documented user");
    server.accepts(&acl.split(' ').collect::<Vec<_>>()).expect("ACL");
    let url = server.url().replace("redis://", "redis://app:password@");
    (server, url)
}

#[tokio::test]
async fn every_kind_of_call_needs_only_the_permissions_for_calls() {
    const LEASE: Duration = Duration::from_secs(1);
    let (server, url) = restricted();
    let builder = || RedisStoreBuilder::from_url(&url).expect("a URL");
    let stores = [builder().prefix("idem:fast"), builder().prefix("idem:scripts").scripts_only()];
    for store in stores {
        let policy = Policy::new().lease(LEASE).on_conflict(OnConflict::Wait(60 * LEASE)).max_attempts(NonZeroU32::MIN);
        let builder = Engine::builder(store.build().expect("a store")).store_timeout(10 * LEASE).policy(policy);
        let engine = builder.fallback(Fallback::new().renamed("old", "new")).build().expect("an engine");
        engine.ready().await.expect("ready");
        let call = |name: &'static str, key: &str| engine.operation(name).key(key);
        let renewed = async |_| {
            tokio::time::sleep(LEASE / 2).await;
            Ok::<_, Error>(1)
        };
        let (first, waiting) = tokio::join!(call("new", "done").run(renewed), call("new", "done").run(renewed));
        assert_eq!((first, waiting), (Ok(1), Ok(1)));
        assert_eq!(call("new", "done").forget().await, Ok(true));

        let fail = async |_| Err::<u32, _>(None::<Error>);
        assert_eq!(call("old", "failed").run(fail).await, Err(None));
        assert_eq!(call("new", "failed").run(renewed).await.map_err(|error| error.kind()), Err(ErrorKind::Exhausted));
        assert_eq!(call("old", "unknown").at_most_once().run(fail).await, Err(None));
        assert_eq!(call("new", "unknown").recover(async || Ok(Some(2))).at_once().run(renewed).await, Ok(2));
        assert_eq!(call("new", "unknown").run(renewed).await, Ok(2));
    }
    assert_eq!(server.command(&["ACL", "LOG"]).expect("ACL LOG"), Reply::Array(Vec::new()));
}

#[tokio::test]
async fn ready_fails_without_any_command_that_calls_use() {
    let (server, url) = restricted();
    for command in ["set", "get", "pttl", "pexpire", "del", "eval", "evalsha"] {
        server.accepts(&["ACL", "SETUSER", "app", &format!("-{command}")]).expect("ACL");
        let error = Engine::new(RedisStore::from_url(&url).expect("a URL")).ready().await.expect_err(command);
        assert!(error.to_string().to_lowercase().contains(command), "{error}");
        server.accepts(&["ACL", "SETUSER", "app", &format!("+{command}")]).expect("ACL");
    }
}

#[tokio::test]
async fn a_layer_with_a_fallback_uses_plain_commands_and_replays_in_one_round_trip() {
    use axum::{Router, body::Body, http::Request, routing::post};
    use tower::ServiceExt as _;

    let (server, url) = restricted();
    let engine = Engine::builder(RedisStore::from_url(&url).expect("a URL")).store_timeout(Duration::from_secs(30));
    let engine = engine.fallback(Fallback::new().renamed("POST/v1/orders", "http")).build().expect("an engine");
    let layer = idem::http::IdempotencyLayer::new(&engine, |_| Some("acme")).name("http");
    let app = Router::new().nest("/v1", Router::new().route("/orders", post(async || "created")).route_layer(layer));
    let send = async |key| {
        let request =
            Request::post("/v1/orders").header("idempotency-key", key).body(Body::empty()).expect("a request");
        assert_eq!(app.clone().oneshot(request).await.expect("a response").status(), 200);
    };
    send("loads the scripts").await;
    let completion = server.completion_command();
    let monitor = test_support::Monitor::start(&server).expect("a monitor");
    let commands = || -> Vec<_> {
        monitor.client_commands().expect("the commands").iter().map(test_support::Command::name).collect()
    };
    send("k").await;
    let first = commands();
    assert!(first.iter().filter(|name| *name != "GET").eq(["SET", completion]), "{first:?}");
    // The reads are concurrent, and no claim follows them.
    send("k").await;
    let replay = &commands()[first.len()..];
    assert!(replay.len() > 1 && replay.iter().all(|name| name == "GET"), "{replay:?}");
}

#[tokio::test]
async fn a_rejection_changes_nothing_if_any_store_denies_its_finding() {
    let (server, url) = restricted();
    server.accepts(&["ACL", "SETUSER", "app", "resetkeys", "~idem:{pay:*"]).expect("ACL");
    let limited = || RedisStore::from_url(&url).expect("a URL");
    let unlimited = RedisStoreBuilder::from_url(&server.url()).expect("a URL").prefix("new").build().expect("a store");
    let moving = Engine::builder(unlimited).fallback(Fallback::new().store(limited()));
    for (key, builder) in [("alone", Engine::builder(limited())), ("moving", moving)] {
        let engine = builder.store_timeout(MAX_WAIT).build().expect("an engine");
        let call = || engine.operation("pay").key(key);
        assert_eq!(call().run(async |_| Err::<u32, _>(None::<Error>)).await, Err(None));
        let identity = Identity::new("pay", None, &Key::of(key).expect("a key"));
        let Ok(InspectReply::Known(record)) = engine.inspect(&identity).await else { panic!("no record") };

        let error = engine.resolve(&identity, record.fence).rejected().await.expect_err("the finding is denied");
        assert!(matches!(error.kind(), ErrorKind::Store(_)), "{error}");
        assert_eq!(call().run(async |_| Ok::<_, Error>(1)).await, Ok(1), "{key}");
    }
}
