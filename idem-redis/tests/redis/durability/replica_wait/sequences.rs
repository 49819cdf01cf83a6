//! Several events in a row, on servers that the store reaches through one URL. `rollouts/` has whole rolling updates.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use futures_util::future::join_all;

use super::*;
use crate::servers::run as command;

fn follow(replica: &RedisServer, primary: &RedisServer) {
    command(replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
}

/// Returns an address that leads to `primary`, and an engine that has paid through it.
async fn paying_behind_endpoint(primary: &RedisServer) -> (Proxy, Engine) {
    let endpoint = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&endpoint.url());
    pay(&engine, "before").await;
    (endpoint, engine)
}

/// Moves the address to `server`, and closes the open connections.
fn switch(endpoint: &Proxy, server: &RedisServer) {
    endpoint.retarget(server.port());
    endpoint.cut();
}

#[tokio::test]
async fn a_former_primary_that_rejoins_does_not_acknowledge_for_the_next_promoted_replica() {
    let (first, [second, third]) = synced_trio().await;
    let (endpoint, engine) = paying_behind_endpoint(&first).await;
    set(&second, "repl-diskless-sync-delay", "0");
    command(&second, "REPLICAOF NO ONE");
    follow(&third, &second);
    until_acknowledged(&second, 1).await;
    switch(&endpoint, &second);
    pay_with_retries(&engine, "after the first failover").await;

    follow(&first, &second);
    until_acknowledged(&second, 2).await;
    pay(&engine, "after it has rejoined").await;
    command(&third, "REPLICAOF NO ONE");
    until_connected(&second, 1).await;
    assert_did_not_start(run(&engine, PAYMENT, "k").await);
}

#[tokio::test]
async fn a_node_that_was_just_added_does_not_acknowledge_for_the_promoted_replica() {
    let (primary, replica) = synced_pair().await;
    let (_endpoint, engine) = paying_behind_endpoint(&primary).await;
    let _added = replica_of(primary.port());
    until_acknowledged(&primary, 2).await;
    pay(&engine, "after it was added").await;
    command(&replica, "REPLICAOF NO ONE");
    until_connected(&primary, 1).await;
    assert_did_not_start(run(&engine, PAYMENT, "k").await);
}

#[tokio::test]
async fn a_primary_that_both_replicas_have_left_starts_no_payment_while_its_address_moves_late() {
    let scenarios = [false, true].map(async |refuses_connections| {
        let (primary, [promoted, other]) = synced_trio().await;
        let (endpoint, engine) = paying_behind_endpoint(&primary).await;
        command(&promoted, "REPLICAOF NO ONE");
        follow(&other, &promoted);
        until_connected(&primary, 0).await;
        endpoint.refuse(refuses_connections);
        assert_did_not_start(run(&engine, PAYMENT, "k").await);
        sleep(REPLICA_WAIT + Duration::from_millis(100)).await;
        assert_did_not_start(run(&engine, PAYMENT, "k").await);

        endpoint.retarget(promoted.port());
        endpoint.refuse(false);
        pay_with_retries(&engine, "k").await;
        assert!(has_record(&promoted, "k"));
    });
    join_all(scenarios).await;
}

#[tokio::test]
async fn the_doubt_survives_an_address_that_moves_away_and_back() {
    let (primary, [promoted, other]) = synced_trio().await;
    let (endpoint, engine) = paying_behind_endpoint(&primary).await;
    command(&promoted, "REPLICAOF NO ONE");
    follow(&other, &promoted);
    until_connected(&primary, 0).await;
    assert_did_not_start(run(&engine, PAYMENT, "first").await);
    switch(&endpoint, &promoted);
    pay_with_retries(&engine, "first").await;
    switch(&endpoint, &primary);
    assert_did_not_start(run(&engine, PAYMENT, "second").await);
}

#[tokio::test]
async fn a_step_waits_while_two_replicas_stop_one_after_the_other() {
    let (primary, [first, second]) = synced_trio().await;
    let (_endpoint, engine) = paying_behind_endpoint(&primary).await;
    let pause = || sleep(Duration::from_secs(3));
    let caller = job(&engine, PAYMENT, "caller").run(async |_| {
        first.kill().unwrap();
        let faults = async {
            pause().await;
            second.kill().unwrap();
            pause().await;
            // A replica that connects shortens the doubt from 15 seconds to five.
            first.restart().unwrap();
            follow(&first, &primary);
        };
        tokio::join!(run(&engine, PAYMENT, "step"), faults).0.map(drop)
    });
    caller.await.unwrap();
}

#[tokio::test]
async fn a_waiting_step_runs_on_a_promoted_replica_that_still_has_its_withdrawn_claim() {
    let (primary, [promoted, frozen]) = synced_trio().await;
    let (endpoint, engine) = paying_behind_endpoint(&primary).await;
    let failover = async {
        until(|| has_record(&promoted, "step")).await;
        command(&promoted, "REPLICAOF NO ONE");
        until(|| is_withdrawn(&primary, "step")).await;
        endpoint.retarget(promoted.port());
        std::future::pending().await
    };
    let caller = job(&engine, POLICY, "caller").run(async |_| {
        // This keeps the step waiting until the other replica has been promoted.
        frozen.freeze().unwrap();
        run(&engine, PAYMENT, "step").await.map(|outcome| outcome.is_replayed())
    });
    let is_replayed = tokio::select! { result = caller => result.unwrap(), never = failover => never };
    assert!(!is_replayed);
}

#[tokio::test]
async fn a_replica_that_got_a_new_address_while_the_process_was_idle_fails_no_payment() {
    let (primary, replica) = synced_pair().await;
    let (_endpoint, engine) = paying_behind_endpoint(&primary).await;
    replica.kill().unwrap();
    let _moved = replica_of(primary.port());
    until_acknowledged(&primary, 1).await;
    sleep(REPLICA_WAIT).await;
    next_poll().await;
    pay(&engine, "k").await;
}

#[tokio::test]
async fn a_replica_that_crashes_while_it_loads_fails_no_payment() {
    let (primary, _replica) = synced_pair().await;
    // It receives its snapshot, but never acknowledges it.
    let mut loading = TcpStream::connect(("127.0.0.1", primary.port())).unwrap();
    loading.write_all(b"REPLCONF listening-port 1\r\n").unwrap();
    BufReader::new(&loading).skip_until(b'\n').unwrap();
    loading.write_all(b"SYNC\r\n").unwrap();
    until(|| primary.info("replication").contains("port=1,state=online")).await;
    let (_endpoint, engine) = paying_behind_endpoint(&primary).await;
    drop(loading);
    until_connected(&primary, 1).await;
    sleep(Duration::from_secs(1)).await;
    pay(&engine, "k").await;
}

#[tokio::test]
async fn a_drain_runs_the_detached_payments_that_wait_after_their_callers_have_left() {
    #[idem::idempotent(name = "detached", engine = engine, key = order, skip(engine, runs), at_most_once, detach)]
    async fn charge(engine: &Engine, runs: Arc<AtomicU8>, order: u8) -> Result<(), Error> {
        runs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    let (primary, replica) = synced_pair().await;
    let (_endpoint, engine) = paying_behind_endpoint(&primary).await;
    replica.kill().unwrap();
    let runs = Arc::<AtomicU8>::default();
    let callers = (0..10).map(|order| timeout(Duration::from_secs(2), charge(&engine, Arc::clone(&runs), order)));
    assert!(join_all(callers).await.iter().all(Result::is_err));
    assert_eq!(engine.shutdown(Duration::from_mins(1)).await, 0);
    assert_eq!(runs.load(Ordering::Relaxed), 10);
}
