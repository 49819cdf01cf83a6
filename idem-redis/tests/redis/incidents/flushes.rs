//! A flush of the store's database is an incident, but a flush of another database is not.

use std::time::Duration;

use idem_core::Store;
use idem_core::conformance::Intent;
use idem_core::protocol::{Amendment, ClaimReply, CompleteReply, Expected, InspectReply, Resolution};
use idem_redis::RedisStore;
use test_support::{Cluster, RedisServer, Reply, expect_within};

use super::{Watcher, once, server};
use crate::servers::{patient_store, run};

const DAY: u64 = 86_400_000;

/// Stores a result for `key` with a `retention` in milliseconds.
async fn complete(store: &RedisStore, key: &str, retention: u64) {
    let intent = Intent::of(key);
    let claim = intent.claim();
    let ClaimReply::Acquired(grant) = store.claim(&claim).await.expect("a reply") else { panic!("{key} is taken") };
    let mut result = intent.complete(&claim, grant, "1", false);
    result.retention = retention;
    assert_eq!(store.complete(&result).await.expect("a reply"), CompleteReply::Completed);
}

/// Runs Lua `code` in `database`.
fn eval(server: &RedisServer, database: u32, code: &str) {
    server.accepts(&["EVAL", &format!("redis.call('SELECT', {database}) {code}"), "0"]).expect("EVAL");
}

/// Writes ten keys to `database` and a record to the store, and lets the watcher see them.
async fn fill(watcher: &Watcher, server: &RedisServer, database: u32) {
    eval(server, database, "for i = 1, 10 do redis.call('SET', 'cache:' .. i, '') end");
    complete(&watcher.store, &rand::random::<u64>().to_string(), DAY).await;
    watcher.poll().await;
}

fn pool(url: &str) -> RedisStore {
    // Some servers would log the pool's own `CLIENT SETINFO` as denied.
    let info: redis::ConnectionInfo = url.parse().expect("a URL");
    let settings = info.redis_settings().clone().set_skip_set_lib_name();
    let manager = deadpool_redis::Manager::new(info.set_redis_settings(settings)).expect("a manager");
    let pool = deadpool_redis::Pool::builder(manager).runtime(deadpool_redis::Runtime::Tokio1).build();
    RedisStore::new(pool.expect("a pool"))
}

fn flush(server: &RedisServer, database: u32) {
    let mut client = server.client().expect("a client");
    client.call(&["SELECT", &database.to_string()]).expect("SELECT");
    client.call(&["FLUSHDB"]).expect("FLUSHDB");
}

#[tokio::test]
async fn only_a_flush_of_the_stores_own_database_is_counted() {
    let server = server();
    let url = format!("redis://127.0.0.1:{}/3", server.port());
    for store in [RedisStore::from_url(&url).unwrap(), pool(&url)] {
        let watcher = Watcher::new(store).await;
        fill(&watcher, &server, 0).await;
        fill(&watcher, &server, 3).await;
        flush(&server, 0);
        watcher.poll().await;
        assert_eq!(watcher.counts(), []);

        flush(&server, 3);
        watcher.poll().await;
        assert_eq!(watcher.counts(), once("flush"));
        watcher.poll().await;
        assert_eq!(watcher.counts(), []);
    }
}

#[tokio::test]
async fn keys_that_expire_or_are_deleted_do_not_turn_the_flush_of_another_database_into_an_incident() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    for resets in [false, true] {
        fill(&watcher, &server, 0).await;
        run(&server, "PEXPIRE cache:1 1");
        run(&server, "DEL cache:2");
        server.accepts(&["EVAL", "return redis.call('DEL', 'cache:3')", "0"]).unwrap();
        expect_within(Duration::from_secs(20), || server.command(&["EXISTS", "cache:1"]).unwrap().int() == Some(0));
        if resets {
            run(&server, "CONFIG RESETSTAT");
            flush(&server, 1);
        }
        flush(&server, 1);
        watcher.poll().await;
        assert_eq!(watcher.counts(), [], "with a reset: {resets}");
    }
}

#[tokio::test]
async fn forgetting_the_latest_result_does_not_turn_the_flush_of_another_database_into_an_incident() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    for resolves in [false, true] {
        complete(&watcher.store, "resent", DAY).await;
        let intent = Intent::of("resent");
        let InspectReply::Known(known) = watcher.store.inspect(&intent.identity).await.unwrap() else { panic!() };
        if resolves {
            watcher.store.resolve(&intent.resolve(known.fence, Resolution::Forget)).await.unwrap();
        } else {
            watcher.store.amend(&intent.amend(Expected::of(&known), Amendment::Forget)).await.unwrap();
        }
        assert_eq!(watcher.store.inspect(&intent.identity).await.unwrap(), InspectReply::Absent);
        flush(&server, 1);
        watcher.poll().await;
        assert_eq!(watcher.counts(), [], "resolves: {resolves}");
    }
}

#[tokio::test]
async fn every_flushall_is_counted_and_a_reset_of_the_statistics_is_not() {
    let server = server();
    run(&server, "FLUSHALL");
    let watcher = Watcher::of(&server).await;
    for (commands, expected) in [
        (&["FLUSHALL ASYNC"][..], &once("flush")[..]),
        (&["FLUSHALL MISTYPED"], &[]),
        (&["CONFIG RESETSTAT", "FLUSHALL"], &once("flush")),
        (&["CONFIG RESETSTAT"], &[]),
    ] {
        for command in commands {
            server.command(&command.split(' ').collect::<Vec<_>>()).unwrap();
        }
        watcher.poll().await;
        assert_eq!(watcher.counts(), expected, "{commands:?}");
    }
}

#[tokio::test]
async fn expiries_in_another_database_do_not_hide_a_flush() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    fill(&watcher, &server, 0).await;
    eval(&server, 1, "for i = 1, 500 do redis.call('SET', 'limit:' .. i, '', 'PX', 1) end");
    expect_within(Duration::from_secs(20), || server.info("stats").contains("expired_keys:500"));
    flush(&server, 0);
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("flush"));
}

#[tokio::test]
async fn a_bulk_deletion_does_not_turn_the_flush_of_another_database_into_an_incident() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    fill(&watcher, &server, 0).await;
    run(&server, "UNLINK cache:1 cache:2 cache:3 cache:4 cache:5");
    flush(&server, 1);
    watcher.poll().await;
    assert_eq!(watcher.counts(), []);
}

/// The periodic check is the first poll, and the database has filled again by then.
#[tokio::test]
async fn a_pool_with_the_manuals_acl_sees_a_flush_soon_after_its_first_call() {
    let page = include_str!("../../../../docs/operating-redis.md");
    for command in ["FLUSHDB", "FLUSHALL"] {
        let server = server();
        run(&server, page.lines().find(|line| line.starts_with("ACL SETUSER app")).unwrap());
        let watcher = Watcher::unconnected(pool(&format!("redis://app:password@127.0.0.1:{}", server.port())));
        complete(&watcher.store, "first", DAY).await;
        run(&server, command);
        complete(&watcher.store, "second", 2 * DAY).await;
        complete(&watcher.store, "third", 3 * DAY).await;

        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(30)).await;
        tokio::time::resume();
        let counted = async {
            while watcher.counts() != once("flush") {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(25), counted).await.expect(command);
        assert_eq!(server.command(&["ACL", "LOG"]).unwrap(), Reply::Array(Vec::new()));
    }
}

#[tokio::test]
async fn a_process_that_has_only_listed_a_record_sees_a_flush() {
    let server = server();
    complete(&patient_store(&server.url()), "order", DAY).await;
    let watcher = Watcher::of(&server).await;
    flush(&server, 0);
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("flush"));
}

#[tokio::test]
async fn a_witness_that_a_duplicate_has_written_again_reveals_the_flush() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    complete(&watcher.store, "order", DAY).await;
    flush(&server, 0);
    // The longer retention stands for the five seconds after which the duplicate arrives.
    complete(&patient_store(&server.url()), "order", DAY + 5000).await;
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("flush"));
}

#[tokio::test]
async fn a_counter_that_another_process_extends_does_not_turn_the_flush_of_another_database_into_an_incident() {
    let server = server();
    let replica = idem::Engine::new(RedisStore::from_url(&server.url()).unwrap());
    let pay = async |retention: u64, reply: anyhow::Result<()>| {
        let policy = idem::Policy::new().retention(Duration::from_millis(retention));
        let call = replica.operation("pay").policy(policy).key("order");
        let classify = |_: &anyhow::Error| idem::ProviderReply::Declined;
        call.run(async |attempt| attempt.with_stable_provider_key("charge", async |_| reply, classify).await).await
    };
    pay(DAY, Err(anyhow::anyhow!("declined"))).await.unwrap_err();
    let watcher = Watcher::of(&server).await;
    // The longer retention stands for the five seconds that the customer takes to enter another card.
    pay(DAY + 5000, Ok(())).await.unwrap();
    flush(&server, 1);
    watcher.poll().await;
    assert_eq!(watcher.counts(), []);

    flush(&server, 0);
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("flush"), "the payment's own record is a witness");
}

#[tokio::test]
async fn the_flush_of_one_shard_is_counted() {
    let cluster = Cluster::start(3, 0).expect("a private cluster");
    let watcher = Watcher::of(&cluster.masters[0]).await;
    for order in 0..30 {
        complete(&watcher.store, &order.to_string(), DAY).await;
    }
    watcher.poll().await;
    run(&cluster.masters[2], "FLUSHDB");
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("flush"));
}

#[tokio::test]
async fn a_witness_that_has_moved_to_another_shard_has_not_vanished() {
    let cluster = Cluster::start(2, 0).expect("a private cluster");
    let watcher = Watcher::of(&cluster.masters[0]).await;
    complete(&watcher.store, "order", DAY).await;
    let key = "idem:{conformance::order}";
    let slot = cluster.slot_of(key).unwrap();
    let owner = cluster.master_of(key).unwrap();
    cluster.begin_move([slot], owner, 1 - owner).unwrap();
    cluster.end_move([slot], owner, 1 - owner).unwrap();
    run(&cluster.masters[owner], "FLUSHDB");
    watcher.poll().await;
    assert_eq!(watcher.counts(), []);
}

#[tokio::test]
async fn a_server_that_denies_the_sections_for_flushes_is_queried_once_and_still_reveals_evictions() {
    let server = server();
    run(&server, "ACL SETUSER default -info +info|server +info|replication +info|stats");
    let watcher = Watcher::of(&server).await;
    run(&server, "ACL LOG RESET");
    for command in ["SET key value", "CONFIG SET maxmemory-policy allkeys-random", "CONFIG SET maxmemory 1"] {
        run(&server, command);
    }
    server.command(&["SET", "key", "value"]).expect("SET or OOM");
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("eviction"));
    assert_eq!(server.command(&["ACL", "LOG"]).unwrap(), Reply::Array(Vec::new()));
}
