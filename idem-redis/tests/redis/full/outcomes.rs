//! Which outcomes, releases and resolutions still succeed on a server that has reached `maxmemory`.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use idem_core::conformance::Intent;
use idem_core::protocol::{
    self, Claim, ClaimReply, GivenUp, Grant, HORIZON, InspectReply, OnCrash, Release, ReleaseReply, Resolution,
    ResolveReply, Status, Stored, UNKNOWN_TTL, Write,
};
use idem_core::record::{Origin, Record};
use idem_core::store::StoreError;
use idem_core::{Engine, ErrorKind, Errors, Store};
use idem_redis::{RedisStore, RedisStoreBuilder};
use test_support::{Cluster, RedisServer};
use tokio::sync::Barrier;

use crate::servers::{patient, patient_store, run};

struct Fixture {
    server: RedisServer,
    store: RedisStore,
    intent: Intent,
}

impl Fixture {
    fn start() -> Self {
        let server = RedisServer::start().expect("a private redis-server");
        let store = patient_store(&server.url());
        Self { server, store, intent: Intent::new() }
    }

    fn set_full(&self, full: bool) {
        let bytes = if full { "1" } else { "0" };
        self.server.command(&["CONFIG", "SET", "maxmemory", bytes]).expect("CONFIG SET");
    }

    async fn acquire(&self, on_crash: OnCrash) -> (Claim, Grant) {
        let mut claim = self.intent.claim_on_crash(on_crash);
        claim.lease = 20_000;
        claim.ttl = if on_crash == OnCrash::Recover { UNKNOWN_TTL } else { 60_000 };
        match self.store.claim(&claim).await.expect("a reply") {
            ClaimReply::Acquired(grant) => (claim, grant),
            other => panic!("the claim must be acquired, not {other:?}"),
        }
    }

    /// Acquires a claim after an earlier claim's lease has expired.
    async fn take_over(&self, on_crash: OnCrash) -> (Claim, Grant) {
        self.acquire(OnCrash::Rerun).await;
        self.expire_lease();
        self.acquire(on_crash).await
    }

    fn key(&self) -> String {
        format!("idem:{{{}}}", self.intent.identity.text())
    }

    fn expire_lease(&self) {
        self.server.command(&["PEXPIRE", &self.key(), "39000"]).expect("PEXPIRE");
    }

    /// Returns the record and its TTL.
    fn stored(&self) -> (Record, u64) {
        let value = self.server.command(&["GET", &self.key()]).expect("GET").text().expect("a value");
        let ttl = self.server.command(&["PTTL", &self.key()]).expect("PTTL").int().expect("an integer");
        (Record::from_bytes(&value.into()).expect("a record"), ttl.try_into().expect("a TTL"))
    }

    /// Releases the claim while the server is full. `ran` is whether a body ran under it.
    async fn release(&self, held: &(Claim, Grant), ran: bool, given_up: GivenUp) -> Result<ReleaseReply, StoreError> {
        let (claim, grant) = held;
        let mut release: Release = self.intent.release(claim, ran.then_some(*grant));
        release.given_up = given_up;
        self.set_full(true);
        let reply = self.store.release(&release).await;
        self.set_full(false);
        reply
    }

    async fn status(&self) -> Option<Status> {
        match self.store.inspect(&self.intent.identity).await.expect("a reply") {
            InspectReply::Known(known) => Some(known.status),
            InspectReply::Absent => None,
            other => panic!("{other:?}"),
        }
    }
}

#[track_caller]
fn assert_unavailable<R: std::fmt::Debug>(reply: &Result<R, StoreError>) {
    assert!(matches!(reply, Err(StoreError::Unavailable(_))), "{reply:?}");
}

#[tokio::test]
async fn a_release_leaves_the_same_record_as_on_a_server_with_free_memory() {
    let mut full = Fixture::start();
    let endings =
        [(true, GivenUp::Released), (true, GivenUp::Rejected), (true, GivenUp::Unknown), (false, GivenUp::Released)];
    for after_crash in [None, Some(OnCrash::Rerun), Some(OnCrash::Recover)] {
        for ((ran, given_up), is_late) in endings.into_iter().flat_map(|ending| [(ending, false), (ending, true)]) {
            let case = format!("after {after_crash:?}, ran: {ran}, {given_up:?}, late: {is_late}");
            full.intent = Intent::new();
            let held = match after_crash {
                Some(on_crash) => full.take_over(on_crash).await,
                None => full.acquire(OnCrash::Rerun).await,
            };
            if is_late {
                full.expire_lease();
                let reply = full.store.claim(&full.intent.claim_on_crash(OnCrash::Refuse)).await.expect("a reply");
                assert_eq!(reply, ClaimReply::Unknown { fence: held.1.fence });
            }
            let (before, ttl) = full.stored();
            let mut release = full.intent.release(&held.0, ran.then_some(held.1));
            release.given_up = given_up;
            let expected = protocol::release(Some(Stored { record: &before, left: Some(ttl) }), &release);
            let Write::Put { record, life } = expected.write else { panic!("{case}") };

            assert_eq!(full.release(&held, ran, given_up).await.expect(&case), expected.reply, "{case}");
            let (after, ttl) = full.stored();
            assert_eq!(after, record, "{case}");
            assert!((life.saturating_sub(10_000)..=life).contains(&ttl), "{case}: {ttl}");
        }
    }
}

/// Fills `servers` while forty calls run. Checks that each outcome is recorded, and that no new key starts.
async fn assert_stores_running_calls(servers: &[&RedisServer]) {
    type Failure = Box<dyn std::error::Error + Send + Sync>;
    let open = || {
        patient(
            RedisStoreBuilder::from_url(&servers[0].url()).expect("a URL").allow_data_loss().build().expect("a store"),
        )
    };
    let call = |engine: &Engine, order: u32| engine.operation("export").key(&order).at_most_once();
    let errors = || Errors::new().keep(|error: &Refused| error.0 == "kept");
    let outcome = |order: u32| match order {
        0 => Err(Refused("kept".into())),
        1 => Err(Refused("unknown".into())),
        _ => Ok(order.to_string().repeat(50_000)),
    };
    let (engine, barrier) = (open(), Barrier::new(41));
    let calls = join_all((0..40).map(|order| {
        let barrier = &barrier;
        call(&engine, order).errors(errors()).run(async move |_| {
            barrier.wait().await;
            barrier.wait().await;
            outcome(order)
        })
    }));
    let fill = async {
        barrier.wait().await;
        for server in servers {
            run(server, "CONFIG SET maxmemory 1");
        }
        barrier.wait().await;
    };
    tokio::join!(calls, fill);
    assert_eq!(engine.shutdown(Duration::ZERO).await, 0);

    let engine = open();
    for order in (0..40).filter(|order| *order != 1) {
        let replay = call(&engine, order).errors(errors()).run(async |_| Ok(String::new())).await;
        assert!(replay == outcome(order), "order {order}");
    }
    let kind = async |order| {
        let error = call(&engine, order).run(async |_| Ok::<_, Failure>(())).await.expect_err("no body runs");
        idem::Error::extract(&*error).expect("idem's error").kind()
    };
    assert_eq!(kind(1).await, ErrorKind::UnknownOutcome);
    assert_matches!(kind(40).await, ErrorKind::Store(_));
}

#[derive(Debug, PartialEq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[error("{0}")]
struct Refused(String);

impl From<idem::Error> for Refused {
    fn from(error: idem::Error) -> Self {
        Self(error.to_string())
    }
}

#[tokio::test]
async fn a_full_server_stores_the_outcomes_of_running_calls() {
    assert_stores_running_calls(&[&Fixture::start().server]).await;
}

#[tokio::test]
async fn a_full_cluster_stores_the_outcomes_of_running_calls() {
    let cluster = Cluster::start(3, 0).expect("a cluster");
    assert_stores_running_calls(&cluster.masters.iter().collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn a_withdrawal_preserves_earlier_attempts() {
    let full = Fixture::start();
    for (attempt, origin) in (1..).zip([Origin::AfterRejection, Origin::Fresh, Origin::Takeover, Origin::AfterTakeover])
    {
        let held = full.acquire(OnCrash::Rerun).await;
        assert_eq!(full.release(&held, false, GivenUp::Released).await.expect("withdrawn"), ReleaseReply::Released);
        full.release(&held, false, GivenUp::Released).await.expect("retried");
        let (claim, grant) = full.acquire(OnCrash::Rerun).await;
        assert_eq!((grant.attempt, grant.origin), (attempt, origin));
        if attempt == 2 {
            full.expire_lease();
        } else {
            full.store.release(&full.intent.release(&claim, Some(grant))).await.expect("released");
        }
    }
}

#[tokio::test]
async fn an_operator_can_forget_a_result_and_resolve_a_crash() {
    let full = Fixture::start();
    let (claim, grant) = full.acquire(OnCrash::Rerun).await;
    let complete = full.intent.complete(&claim, grant, "1", false);
    full.store.complete(&complete).await.expect("a reply");
    full.set_full(true);
    assert_eq!(full.status().await, Some(Status::Completed));
    let forgotten = full.store.resolve(&full.intent.resolve(grant.fence, Resolution::Forget)).await.expect("a reply");
    assert_eq!(forgotten, ResolveReply::Resolved);
    full.set_full(false);

    let (_, grant): (Claim, Grant) = full.acquire(OnCrash::Rerun).await;
    full.expire_lease();
    full.set_full(true);
    assert_unavailable(&full.store.claim(&full.intent.claim_on_crash(OnCrash::Rerun)).await);
    assert_eq!(full.status().await, Some(Status::Crashed));
    let refused = full.store.claim(&full.intent.claim_on_crash(OnCrash::Refuse)).await.expect("a reply");
    assert_eq!(refused, ClaimReply::Unknown { fence: grant.fence });
    let resolved = full.store.resolve(&full.intent.resolve(grant.fence, Resolution::RunAgain)).await.expect("a reply");
    assert_eq!((resolved, full.status().await), (ResolveReply::Resolved, Some(Status::Released)));
}

#[tokio::test]
async fn a_write_that_fails_twice_keeps_the_lease_and_the_horizon() {
    let full = Fixture::start();
    let mut claim = full.intent.claim();
    (claim.lease, claim.ttl) = (600_000, HORIZON + UNKNOWN_TTL);
    let Ok(ClaimReply::Acquired(grant)) = full.store.claim(&claim).await else { panic!("not acquired") };
    full.set_full(true);
    // The server checks its memory before a command's arguments, so only the second SET fails because of this TTL.
    let mut complete = full.intent.complete(&claim, grant, "1", false);
    complete.retention = 0;
    let mut release = full.intent.release(&claim, Some(grant));
    release.ttl = 0;
    full.store.complete(&complete).await.expect_err("an invalid TTL");
    full.store.release(&release).await.expect_err("an invalid TTL");
    assert_matches!(full.status().await, Some(Status::InFlight { .. }));
    assert!(full.stored().1 > HORIZON);
}

#[tokio::test]
async fn a_full_server_can_forget_a_key() {
    let full = Fixture::start();
    let engine = Engine::new(RedisStore::from_url(&full.server.url()).expect("a URL"));
    let call = || engine.operation("pay").key("a");
    assert_eq!(call().run(async |_| Ok::<_, idem::Error>(1)).await, Ok(1));
    full.set_full(true);
    assert_eq!(call().forget().await, Ok(true));
    full.set_full(false);
    assert_eq!(call().run(async |_| Ok::<_, idem::Error>(2)).await, Ok(2));
}
