//! Calls that are running when their primary is replaced. The old primary keeps accepting writes.

use idem_core::protocol::{InspectReply, Status};
use idem_core::{Errors, Identity, Key};
use test_support::{MASTER_NAME, Proxy, Sentinels};
use tokio::sync::Barrier;

use super::*;

const ENDINGS: [(&str, Status); 5] = [
    ("value", Status::Completed),
    ("kept", Status::Failed),
    ("unknown", Status::Unknown),
    ("rejected", Status::Released),
    ("released", Status::Released),
];

/// Stands in for an application error, and holds its name in [`ENDINGS`].
#[derive(Debug, serde::Serialize, serde::Deserialize)]
struct Ending(String);

impl From<Error> for Ending {
    fn from(error: Error) -> Self {
        panic!("{error:?}")
    }
}

async fn status(server: &RedisServer, key: &str) -> Option<Status> {
    let identity = Identity::new("topology", None, &Key::of(key).expect("a key"));
    match engine_at(&server.url()).inspect(&identity).await.expect("a reply") {
        InspectReply::Known(known) => Some(known.status),
        _ => None,
    }
}

/// Finishes one call with each outcome just after `failover`, which returns the new primary.
async fn assert_outcomes_arrive<'a>(engine: &Engine, replicas: u8, failover: impl Future<Output = &'a RedisServer>) {
    let policy = replicated(replicas, LONG).result_durability(Durability::Replicated { replicas, timeout: SHORT });
    let errors = || {
        Errors::new()
            .keep(|end: &Ending| end.0 == "kept")
            .unknown(|end| end.0 == "unknown")
            .reject(|end| end.0 == "rejected")
    };
    let barrier = &Barrier::new(ENDINGS.len() + 1);
    let calls = ENDINGS.map(|(key, _)| {
        job(engine, policy, key).errors(errors()).run(async move |_| {
            barrier.wait().await;
            barrier.wait().await;
            if key == "value" { Ok(()) } else { Err(Ending(key.into())) }
        })
    });
    let failover = async {
        barrier.wait().await;
        let promoted = failover.await;
        barrier.wait().await;
        promoted
    };
    let (_, promoted) = tokio::join!(futures_util::future::join_all(calls), failover);
    for (key, expected) in ENDINGS {
        let arrival = async {
            while status(promoted, key).await != Some(expected) {
                tokio::time::sleep(SHORT).await;
            }
        };
        tokio::time::timeout(MAX_WAIT, arrival).await.expect(key);
    }
}

#[tokio::test]
async fn every_outcome_reaches_the_primary_that_the_sentinels_promote() {
    let servers = Sentinels::start(2).unwrap();
    let engine = engine_on(RedisStore::from_sentinels(servers.urls(), &format!("redis://{MASTER_NAME}")).unwrap());
    let promoted = || servers.replicas.iter().find(|replica| replica.info("replication").contains("role:master"));
    let failover = async {
        until(|| servers.sentinels[0].accepts(&["SENTINEL", "FAILOVER", MASTER_NAME]).is_ok()).await;
        until(|| promoted().is_some()).await;
        promoted().unwrap()
    };
    Box::pin(assert_outcomes_arrive(&engine, 2, failover)).await;
}

/// Moves an endpoint as a DNS change does: open connections stay on the old primary.
fn promote<'a>(replica: &'a RedisServer, endpoint: &Proxy) -> &'a RedisServer {
    replica.accepts(&["REPLICAOF", "NO", "ONE"]).expect("a promotion");
    endpoint.retarget(replica.port());
    replica
}

#[tokio::test]
async fn every_outcome_reaches_the_new_primary_behind_one_address() {
    let (primary, replica) = pair();
    let endpoint = Proxy::start(primary.port()).unwrap();
    Box::pin(assert_outcomes_arrive(&engine_at(&endpoint.url()), 1, async { promote(&replica, &endpoint) })).await;
}

#[tokio::test]
async fn renewals_follow_the_new_primary_behind_one_address() {
    let (primary, replica) = pair();
    let endpoint = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&endpoint.url());
    let lease = Duration::from_secs(8);
    run(&engine, replicated(1, LONG), "warm-up").await.unwrap();
    let body = async |_| {
        // Renewals have their own connection, which the first one opens.
        tokio::time::sleep(lease / 2).await;
        promote(&replica, &endpoint);
        tokio::time::sleep(lease).await;
        assert!(matches!(status(&replica, "slow").await, Some(Status::InFlight { .. })));
        Ok::<_, Error>(())
    };
    job(&engine, replicated(1, lease / 16).claim_durability(Durability::Acknowledged).lease(lease), "slow")
        .run(body)
        .await
        .unwrap();
}
