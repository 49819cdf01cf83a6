//! `Durability::Replicated` with a frozen replica.

use futures_util::future::join_all;
use idem_core::protocol::{Confirm, ConfirmReply, Written};
use idem_core::record::Token;
use idem_core::{CachedStore, Errors, Fence, Identity};
use test_support::{Cluster, Direction, Monitor, Proxy};

use super::*;
use crate::callers::record_of;

/// Drops the next reply and resets the connection, so that the engine resends a request that has been executed.
async fn lose_reply(proxy: &Proxy) {
    until(|| proxy.swallowed(Direction::ToClient) > 0).await;
    proxy.cut();
    proxy.black_hole(Direction::ToClient, false);
}

#[tokio::test]
async fn no_body_runs_until_the_replica_has_its_claim() {
    let (primary, replica) = pair();
    let proxy = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&proxy.url());
    assert!(run(&engine, replicated(1, LONG), "healthy").await.unwrap().is_durable());
    assert_never_runs(&engine, replicated(2, SHORT), "too-few", ErrorKind::NotDurable).await;

    replica.freeze().unwrap();
    let never_runs = |key| assert_never_runs(&engine, replicated(1, SHORT), key, ErrorKind::NotDurable);
    never_runs("plain").await;
    primary.accepts(&["SCRIPT", "FLUSH"]).unwrap();
    never_runs("flushed").await;
    proxy.black_hole(Direction::ToClient, true);
    tokio::join!(never_runs("lost-reply"), lose_reply(&proxy));

    replica.thaw().unwrap();
    primary.accepts(&["SCRIPT", "FLUSH"]).unwrap();
    assert!(run(&engine, replicated(1, LONG), "thawed").await.unwrap().is_durable());
}

#[tokio::test]
async fn no_result_or_replay_is_durable_until_the_replica_has_it() {
    for loses_reply in [false, true] {
        let (primary, replica) = pair();
        let proxy = Proxy::start(primary.port()).unwrap();
        let cached = engine_on(CachedStore::new(RedisStore::from_url(&proxy.url()).unwrap(), 1 << 20, MAX_WAIT));
        // Loads the scripts, so that the lost reply is that of the completion itself.
        run(&cached, POLICY, "warm-up").await.unwrap();
        let policy = replicated(1, SHORT).claim_durability(Durability::Replicated { replicas: 1, timeout: LONG });
        let first = job(&cached, policy, "k").run(async |_| {
            replica.freeze().unwrap();
            proxy.black_hole(Direction::ToClient, loses_reply);
            Ok::<Outcome<()>, Error>(().into())
        });
        let first = if loses_reply { tokio::join!(first, lose_reply(&proxy)).0 } else { first.await }.unwrap();
        assert!(first.is_recorded() && !first.is_durable());

        let engines = [cached, engine_at(&primary.url())];
        for (timeout, is_durable) in [(SHORT, false), (LONG, true)] {
            for engine in &engines {
                let replay = run(engine, replicated(1, timeout), "k").await.unwrap();
                assert_eq!((replay.is_replayed(), replay.is_durable()), (true, is_durable));
            }
            replica.thaw().unwrap();
        }
    }
}

#[tokio::test]
async fn confirming_keeps_the_ttl_and_needs_no_memory() {
    let (primary, _replica) = pair();
    let engine = engine_at(&primary.url());
    let record = record_of("k");
    let ttl_after_call = async || {
        assert!(run(&engine, replicated(1, LONG), "k").await.unwrap().is_durable());
        primary.command(&["PTTL", &record]).unwrap().int().unwrap()
    };
    assert!((86_000_000..=86_400_000).contains(&ttl_after_call().await));
    primary.accepts(&["PERSIST", &record]).unwrap();
    assert_eq!(ttl_after_call().await, -1);
    primary.accepts(&["PEXPIRE", &record, "600000"]).unwrap();
    primary.accepts(&["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    assert!((500_000..=600_000).contains(&ttl_after_call().await));
}

fn request(key: &str, fence: Fence, written: Written, timeout: Duration) -> Confirm {
    let identity = Identity::from_text(&format!("topology::{key}")).expect("an identity");
    Confirm::new(identity, fence, written, Durability::Replicated { replicas: 1, timeout })
}

#[tokio::test]
async fn the_script_matches_the_same_records_as_the_protocol() {
    let (primary, _replica) = pair();
    let engine = engine_at(&primary.url());
    let store = RedisStore::from_url(&primary.url()).unwrap();
    store.ready().await.unwrap();
    let durable_writes = async |key| {
        let raw = primary.command(&["GET", &record_of(key)]).unwrap().text().unwrap();
        let record = idem_core::record::Record::from_bytes(&raw.into()).unwrap();
        let token = record.state.owner().map_or_else(Token::random, |owner| owner.token);
        let mut durable = 0;
        for written in [Written::Claim(token), Written::Claim(Token::random()), Written::Result, Written::Unknown] {
            for fence in [record.fence, Fence::new(record.fence.get() + 1)] {
                let request = request(key, fence, written, LONG);
                let expected = if request.matches(&record) { ConfirmReply::Durable } else { ConfirmReply::Changed };
                assert_eq!(store.confirm(&request).await.unwrap(), expected, "{request:?} on {record:?}");
                durable += u32::from(expected == ConfirmReply::Durable);
            }
        }
        durable
    };
    let in_flight = job(&engine, POLICY, "done").run(async |_| Ok::<_, Error>(durable_writes("done").await));
    assert_eq!((in_flight.await.unwrap(), durable_writes("done").await), (1, 1));
    for (key, errors, expected) in [("released", Errors::new(), 0), ("unknown", Errors::new().unknown(|_| true), 1)] {
        job(&engine, POLICY, key).errors(errors).run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
        assert_eq!(durable_writes(key).await, expected);
    }
    primary.accepts(&["LPUSH", &record_of("list"), "x"]).unwrap();
    for key in ["absent", "list"] {
        assert_eq!(
            store.confirm(&request(key, Fence::new(1), Written::Result, LONG)).await.unwrap(),
            ConfirmReply::Changed
        );
    }
}

#[tokio::test]
async fn a_redirected_write_waits_for_the_replica_of_its_new_node() {
    let cluster = Cluster::start(2, 2).unwrap();
    let url = cluster.masters[0].url();
    let engine = engine_at(&url);
    let stale = RedisStore::from_url(&url).unwrap();
    let mut keys =
        (0..1000).map(|number| format!("k{number}")).filter(|key| cluster.master_of(&record_of(key)).unwrap() == 0);
    let [asked, moved] = [(); 2].map(|()| keys.next().unwrap());
    let slots = [&asked, &moved].map(|key| cluster.slot_of(&record_of(key)).unwrap());
    engine.ready().await.unwrap();
    stale.ready().await.unwrap();
    cluster.begin_move(slots, 0, 1).unwrap();
    cluster.end_move([slots[1]], 0, 1).unwrap();

    cluster.replicas[1].freeze().unwrap();
    for key in [&asked, &moved] {
        assert_never_runs(&engine, replicated(1, SHORT), key, ErrorKind::NotDurable).await;
    }
    for (timeout, expected) in [(SHORT, ConfirmReply::NotYet), (LONG, ConfirmReply::Durable)] {
        for key in [&asked, &moved] {
            // This store has an outdated slot map, so the confirmation itself is redirected.
            let fence = run(&engine, POLICY, key).await.unwrap().fence().unwrap();
            assert_eq!(stale.confirm(&request(key, fence, Written::Result, timeout)).await.unwrap(), expected);
        }
        cluster.replicas[1].thaw().unwrap();
    }
}

#[tokio::test]
async fn concurrent_calls_share_waits_and_block_no_other_call() {
    let (primary, replica) = pair();
    let proxy = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&proxy.url());
    run(&engine, replicated(1, LONG), "warm-up").await.unwrap();
    primary.accepts(&["CONFIG", "RESETSTAT"]).unwrap();
    replica.freeze().unwrap();

    let keys: Vec<_> = (0..64).map(|number| number.to_string()).collect();
    let durable = join_all(keys.iter().map(|key| run(&engine, replicated(1, LONG), key)));
    let ordinary = async {
        until(|| stat(&primary, "\nblocked_clients:") == 1).await;
        let lease = Duration::from_secs(3);
        let renewed = job(&engine, POLICY.lease(lease), "ordinary").run(async |attempt| {
            tokio::time::sleep(lease).await;
            Ok::<_, Error>(!attempt.remaining().is_zero())
        });
        assert!(renewed.await.unwrap());
        assert_eq!(proxy.connections().accepted, 3, "calls, renewals and waits");
        replica.thaw().unwrap();
    };
    let (outcomes, ()) = tokio::join!(durable, ordinary);
    assert!(outcomes.into_iter().all(|outcome| outcome.unwrap().is_durable()));
    let waits = stat(&primary, "cmdstat_wait:calls=");
    assert!((2..=32).contains(&waits), "{waits} waits for 128 writes");

    drop(engine);
    until(|| proxy.connections().open == 0).await;
}

#[tokio::test]
async fn the_default_level_sends_no_additional_command() {
    let (primary, _replica) = pair();
    let engine = engine_at(&primary.url());
    run(&engine, replicated(1, LONG), "warm-up").await.unwrap();
    let monitor = Monitor::start(&primary).unwrap();
    assert!(run(&engine, POLICY, "k").await.unwrap().is_durable());
    assert_eq!(monitor.take().unwrap().len(), 2);
}

#[tokio::test]
async fn a_demotion_during_the_wait_runs_no_body() {
    let (primary, replica) = pair();
    let engine = engine_at(&primary.url());
    run(&engine, replicated(1, LONG), "warm-up").await.unwrap();
    replica.freeze().unwrap();
    let demote = async {
        until(|| stat(&primary, "\nblocked_clients:") == 1).await;
        primary.accepts(&["REPLICAOF", "127.0.0.1", &replica.port().to_string()]).unwrap();
    };
    let (result, ()) = tokio::join!(run(&engine, replicated(1, LONG).on_outage(OnOutage::RunUnprotected), "k"), demote);
    assert_eq!(result.unwrap_err().kind(), ErrorKind::NotDurable);
}

#[tokio::test]
async fn a_denied_wait_is_a_configuration_error() {
    let disabled = RedisServer::builder().config_file("rename-command WAIT \"\"\n").start().unwrap();
    let denied = primary();
    denied.accepts(&["ACL", "SETUSER", "default", "-wait"]).unwrap();
    for server in [disabled, denied] {
        assert_never_runs(&engine_at(&server.url()), replicated(1, SHORT), "k", ErrorKind::Config).await;
    }
}
