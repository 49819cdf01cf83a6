//! A replica leaves a server that the store reaches through one URL. A proxy imitates an address that moves, such as a
//! managed service's DNS name.

use futures_util::future::join_all;
use idem_core::OnConflict;

use super::*;

/// Returns a pair, and an engine that has awaited its replica.
async fn awaiting() -> (RedisServer, RedisServer, Engine) {
    let (primary, replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    (primary, replica, engine)
}

/// Like [`awaiting`], but the engine connects through an address that can move.
async fn awaiting_behind_endpoint() -> (RedisServer, RedisServer, Proxy, Engine) {
    let (primary, replica) = synced_pair().await;
    let endpoint = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&endpoint.url());
    pay(&engine, "before").await;
    (primary, replica, endpoint, engine)
}

async fn promote(replica: &RedisServer, primary: &RedisServer) {
    replica.accepts(&["REPLICAOF", "NO", "ONE"]).unwrap();
    until_connected(primary, 0).await;
}

#[tokio::test]
async fn payments_fail_without_blocking_their_keys_and_then_continue_without_the_replica() {
    let (primary, replica) = synced_pair().await;
    let started_without = count_without_replica(async {
        let engine = engine_at(&primary.url());
        pay(&engine, "before").await;
        replica.kill().unwrap();

        let keys = ["a", "b", "c"];
        let slow_body = async |_| {
            sleep(Duration::from_millis(500)).await;
            Ok::<_, Error>(())
        };
        let firsts = keys.map(|key| timeout(REPLICA_WAIT, job(&engine, PAYMENT, key).run(slow_body)));
        let errors = join_all(firsts).await.into_iter().map(|first| assert_did_not_start(first.expect("in time")));
        let retry_after = errors.map(|error| error.retry_after().unwrap()).max().unwrap();
        assert!(retry_after <= REPLICA_WAIT, "{retry_after:?}");
        assert!(run(&engine, PAYMENT, "before").await.unwrap().is_replayed());
        run(&engine, POLICY, "plain").await.unwrap();

        sleep(retry_after).await;
        let before = waits(&primary);
        join_all(keys.map(|key| pay(&engine, key))).await;
        assert_eq!(waits(&primary), before);
    });
    assert_eq!(started_without.await, 3);
}

#[tokio::test]
async fn a_replica_that_returns_is_awaited_again() {
    let (primary, replica, running) = awaiting().await;
    replica.kill().unwrap();
    assert_did_not_start(run(&running, PAYMENT, "while it is down").await);
    let returned = replica_of(primary.port());
    assert_becomes_awaited(&running, &primary, &returned).await;
}

#[tokio::test]
async fn a_payment_with_a_short_lease_or_without_the_wait_is_not_held_back() {
    let (_primary, replica, engine) = awaiting().await;
    replica.kill().unwrap();
    assert_did_not_start(run(&engine, PAYMENT, "default").await);
    run(&engine, PAYMENT.lease(Duration::from_millis(3999)), "short").await.unwrap();
    run(&engine, PAYMENT.claim_durability(Durability::Acknowledged), "off").await.unwrap();
}

#[test]
fn a_process_that_exits_while_its_calls_wait_leaves_no_key_blocked() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let keys: Vec<_> = (0..40).map(|order| order.to_string()).collect();
    let process = runtime();
    let (primary, _replica) = process.block_on(async {
        let (primary, replica, engine) = awaiting().await;
        replica.kill().unwrap();
        for key in keys.clone() {
            let (outer, step) = (job(&engine, POLICY, &format!("caller-{key}")), job(&engine, PAYMENT, &key));
            tokio::spawn(outer.run(async |_| step.run(async |_| -> Result<(), Error> { unreachable!() }).await));
        }
        // The steps claim again once a second, and hold their claims only for a moment.
        until(|| keys.iter().all(|key| is_withdrawn(&primary, key))).await;
        (primary, replica)
    });
    drop(process);

    runtime().block_on(async {
        let engine = engine_at(&primary.url());
        for key in &keys {
            let retry = run(&engine, PAYMENT.on_conflict(OnConflict::Refuse), key).await;
            assert!(!retry.unwrap().is_replayed());
        }
    });
}

#[tokio::test]
async fn a_nested_or_detached_payment_waits_instead_of_failing() {
    #[idem::idempotent(name = "detached", engine = engine, key = order, skip(engine), at_most_once, detach)]
    async fn detached(engine: &Engine, order: u8) -> Result<u8, Error> {
        Ok(order)
    }

    let (_primary, replica, engine) = awaiting().await;
    let (has_begun, begun) = tokio::sync::oneshot::channel();
    let nested = job(&engine, PAYMENT, "caller").run(async |_| {
        replica.kill().unwrap();
        has_begun.send(()).unwrap();
        run(&engine, PAYMENT, "step").await.map(drop)
    });
    let others = async {
        begun.await.unwrap();
        tokio::join!(detached(&engine, 7), run(&engine, PAYMENT, "outermost"))
    };
    let (nested, (detached, outermost)) = tokio::join!(nested, others);
    assert_eq!((nested, detached), (Ok(()), Ok(7)));
    assert_did_not_start(outermost);
}

#[tokio::test]
async fn a_route_waits_unless_a_disconnect_cancels_it() {
    use axum::routing::post;
    use idem::http::IdempotencyLayer;
    use tower::ServiceExt as _;

    let (_primary, replica, engine) = awaiting().await;
    replica.kill().unwrap();
    let layer = |name| IdempotencyLayer::shared(&engine).name(name).policy(Policy::inherit().at_most_once());
    let responses = [layer("waits"), layer("cancels").cancel_on_disconnect()].map(async |layer| {
        let app = axum::Router::new().route("/", post(async || "paid")).route_layer(layer);
        let request = axum::http::Request::post("/").header("idempotency-key", "a-key-of-enough-length");
        let Ok(response) = app.oneshot(request.body(String::new()).unwrap()).await;
        (response.status().as_u16(), response.headers().contains_key("retry-after"))
    });
    assert_eq!(join_all(responses).await, [(200, false), (503, true)]);
}

#[tokio::test]
async fn a_retry_after_the_five_seconds_finds_an_address_that_has_moved_meanwhile() {
    let (primary, replica, endpoint, engine) = awaiting_behind_endpoint().await;
    promote(&replica, &primary).await;
    let error = assert_did_not_start(run(&engine, PAYMENT, "k").await);
    endpoint.retarget(replica.port());
    sleep(error.retry_after().unwrap()).await;
    pay_with_retries(&engine, "k").await;
    assert!(run(&engine_at(&replica.url()), PAYMENT, "k").await.unwrap().is_replayed());
}

#[tokio::test]
async fn a_promotion_is_noticed_while_another_replica_is_still_synchronizing() {
    let (primary, replica) = synced_pair().await;
    set(&primary, "repl-diskless-sync", "yes");
    set(&primary, "repl-diskless-sync-delay", "600");
    let syncing = server();
    syncing.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).unwrap();
    until_connected(&primary, 2).await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    replica.accepts(&["REPLICAOF", "NO", "ONE"]).unwrap();
    assert_did_not_start(run(&engine, PAYMENT, "k").await);
}

#[tokio::test]
async fn a_step_follows_the_address_without_an_error() {
    let (primary, replica, endpoint, engine) = awaiting_behind_endpoint().await;
    let caller = job(&engine, POLICY, "caller").run(async |_| {
        promote(&replica, &primary).await;
        endpoint.retarget(replica.port());
        run(&engine, PAYMENT, "step").await.map(drop)
    });
    caller.await.unwrap();
    assert!(run(&engine_at(&replica.url()), PAYMENT, "step").await.unwrap().is_replayed());
}

#[tokio::test]
async fn the_periodic_check_follows_an_address_that_moves_late() {
    let (primary, replica, endpoint, engine) = awaiting_behind_endpoint().await;
    promote(&replica, &primary).await;
    // Only plain calls follow, so nothing but the check can notice that the replica has left.
    for (round, target) in [&primary, &replica].into_iter().enumerate() {
        endpoint.retarget(target.port());
        let accepted = endpoint.connections().accepted;
        run(&engine, POLICY, &format!("before-{round}")).await.unwrap();
        next_poll().await;
        until(|| endpoint.connections().accepted > accepted && endpoint.connections().open == 1).await;
        run(&engine, POLICY, &format!("after-{round}")).await.unwrap();
        assert!(has_record(target, &format!("after-{round}")));
    }
}

#[tokio::test]
async fn an_idle_process_does_not_keep_reconnecting() {
    let (primary, replica, endpoint, engine) = awaiting_behind_endpoint().await;
    promote(&replica, &primary).await;
    let accepted = endpoint.connections().accepted;
    next_poll().await;
    until(|| endpoint.connections().accepted > accepted && endpoint.connections().open == 1).await;
    next_poll().await;
    next_poll().await;
    assert_eq!(endpoint.connections().accepted, accepted + 1);
    drop(engine);
}

#[tokio::test]
async fn a_running_call_renews_its_lease_on_the_server_that_the_address_has_moved_to() {
    let (primary, replica, endpoint, engine) = awaiting_behind_endpoint().await;
    let renewals = |server| stat(server, "cmdstat_pexpire:calls=");
    let running = job(&engine, POLICY.lease(Duration::from_secs(3)), "running").run(async |_| {
        let before = renewals(&primary);
        until(|| renewals(&primary) > before).await;
        promote(&replica, &primary).await;
        endpoint.retarget(replica.port());
        pay_with_retries(&engine, "finds the new primary").await;
        let before = renewals(&replica);
        until(|| renewals(&replica) > before).await;
        Ok::<_, Error>(())
    });
    running.await.unwrap();
    assert!(run(&engine_at(&replica.url()), POLICY, "running").await.unwrap().is_replayed());
}

#[tokio::test]
async fn an_idle_process_uses_the_new_primary_after_a_finished_failover() {
    let (primary, replica, endpoint, engine) = awaiting_behind_endpoint().await;
    primary.accepts(&["FAILOVER"]).unwrap();
    until(|| primary.is_in_sync()).await;
    endpoint.retarget(replica.port());
    // A connection that has only just been opened is kept, which limits the rate of reconnects.
    sleep(Duration::from_millis(100)).await;
    let unprotected = POLICY.on_outage(OnOutage::RunUnprotected);
    assert!(run(&engine, unprotected, "before").await.unwrap().is_replayed());
    pay(&engine, "after").await;
    assert!(has_record(&replica, "after"));
}
