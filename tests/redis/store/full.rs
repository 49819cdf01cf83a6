//! A server without memory for another record: what is given up there, and what can not be.

use idem_core::Store;
use idem_core::conformance::Intent;
use idem_core::protocol::{
    Claim, ClaimReply, GivenUp, Grant, InspectReply, OnCrash, Release, ReleaseReply, Resolution, ResolveReply, Status,
    UNKNOWN_TTL,
};
use idem_core::record::Origin;
use idem_core::store::StoreError;
use idem_redis::RedisStore;
use test_support::RedisServer;

struct Full {
    server: RedisServer,
    store: RedisStore,
    intent: Intent,
}

impl Full {
    fn soon() -> Self {
        let server = RedisServer::start().expect("a private redis-server");
        let store = RedisStore::from_url(&server.url()).expect("a URL");
        Self { server, store, intent: Intent::new() }
    }

    fn is_full(&self, full: bool) {
        let bytes = if full { "1" } else { "0" };
        self.server.command(&["CONFIG", "SET", "maxmemory", bytes]).expect("CONFIG SET");
    }

    async fn won(&self, on_crash: OnCrash) -> (Claim, Grant) {
        let mut claim = self.intent.claim_on_crash(on_crash);
        claim.lease = 20_000;
        claim.ttl = if on_crash == OnCrash::Recover { UNKNOWN_TTL } else { 60_000 };
        match self.store.claim(&claim).await.expect("an answer") {
            ClaimReply::Acquired(grant) => (claim, grant),
            other => panic!("the claim must be acquired, not {other:?}"),
        }
    }

    /// A claim after one whose lease ended.
    async fn won_after_a_crash(&self, on_crash: OnCrash) -> (Claim, Grant) {
        self.won(OnCrash::Rerun).await;
        self.end_lease();
        self.won(on_crash).await
    }

    fn end_lease(&self) {
        let key = format!("idem:{{{}}}", self.intent.identity.text());
        self.server.command(&["PEXPIRE", &key, "39000"]).expect("PEXPIRE");
    }

    /// Gives up while the server is full; `ran` tells whether a body ran under the claim.
    async fn gives_up(&self, won: &(Claim, Grant), ran: bool, given_up: GivenUp) -> Result<ReleaseReply, StoreError> {
        let (claim, grant) = won;
        let mut release: Release = self.intent.release(claim, ran.then_some(*grant));
        release.given_up = given_up;
        self.is_full(true);
        let reply = self.store.release(&release).await;
        self.is_full(false);
        reply
    }

    async fn status(&self) -> Option<Status> {
        match self.store.inspect(&self.intent.identity).await.expect("an answer") {
            InspectReply::Known(known) => Some(known.status),
            InspectReply::Absent => None,
            other => panic!("{other:?}"),
        }
    }
}

#[track_caller]
fn is_refused<R: std::fmt::Debug>(reply: &Result<R, StoreError>) {
    assert!(matches!(reply, Err(StoreError::Unavailable(_))), "{reply:?}");
}

#[tokio::test]
async fn releasing_a_first_attempt_deletes_its_record() {
    let full = Full::soon();
    for given_up in [GivenUp::Released, GivenUp::Rejected] {
        let won = full.won(OnCrash::Rerun).await;
        assert_eq!(full.gives_up(&won, true, given_up).await.expect("an answer"), ReleaseReply::Released);
        assert_eq!(full.status().await, None, "{given_up:?}");
    }
}

#[tokio::test]
async fn releasing_a_takeover_ends_its_lease_and_preserves_the_crash() {
    for (ran, given_up) in [(true, GivenUp::Released), (true, GivenUp::Rejected), (false, GivenUp::Released)] {
        let full = Full::soon();
        let won = full.won_after_a_crash(OnCrash::Rerun).await;
        assert_eq!(full.gives_up(&won, ran, given_up).await.expect("an answer"), ReleaseReply::Released);
        assert_eq!(full.status().await, Some(Status::Crashed), "{ran} {given_up:?}");
        let (_, next) = full.won(OnCrash::Rerun).await;
        assert_eq!((next.attempt, next.origin), (2 + u32::from(ran), Origin::Takeover));
    }
}

#[tokio::test]
async fn a_withdrawal_preserves_earlier_attempts() {
    let full = Full::soon();
    for (attempt, origin) in (1..).zip([Origin::AfterRejection, Origin::Fresh, Origin::Takeover, Origin::AfterTakeover])
    {
        let won = full.won(OnCrash::Rerun).await;
        assert_eq!(full.gives_up(&won, false, GivenUp::Released).await.expect("withdrawn"), ReleaseReply::Released);
        full.gives_up(&won, false, GivenUp::Released).await.expect("repeated");
        let (claim, grant) = full.won(OnCrash::Rerun).await;
        assert_eq!((grant.attempt, grant.origin), (attempt, origin));
        if attempt == 2 {
            full.end_lease();
        } else {
            full.store.release(&full.intent.release(&claim, Some(grant))).await.expect("released");
        }
    }
}

#[tokio::test]
async fn releasing_a_recovery_leaves_the_outcome_unknown() {
    let full = Full::soon();
    let won = full.won_after_a_crash(OnCrash::Recover).await;
    assert_eq!(full.gives_up(&won, true, GivenUp::Released).await.expect("an answer"), ReleaseReply::Released);
    assert_eq!(full.status().await, Some(Status::Crashed));
    let reply = full.store.claim(&full.intent.claim()).await.expect("an answer");
    assert_eq!(reply, ClaimReply::Unknown { fence: won.1.fence }, "nobody runs who would not recover");
}

/// Nothing that could still be written says "unknown": the caller is told, and tries again.
#[tokio::test]
async fn storing_an_unknown_outcome_fails_and_leaves_the_claim_in_flight() {
    for won_by in [OnCrash::Rerun, OnCrash::Recover] {
        let full = Full::soon();
        let won = full.won_after_a_crash(won_by).await;
        is_refused(&full.gives_up(&won, true, GivenUp::Unknown).await);
        assert!(matches!(full.status().await, Some(Status::InFlight { .. })));
    }
}

#[tokio::test]
async fn a_late_release_deletes_an_unknown_outcome_only_without_an_earlier_crash() {
    let full = Full::soon();
    let recorded = async |won: (Claim, Grant)| {
        full.end_lease();
        let reply = full.store.claim(&full.intent.claim_on_crash(OnCrash::Refuse)).await.expect("an answer");
        assert_eq!(reply, ClaimReply::Unknown { fence: won.1.fence });
        won
    };
    let first = recorded(full.won(OnCrash::Rerun).await).await;
    assert_eq!(full.gives_up(&first, true, GivenUp::Released).await.expect("an answer"), ReleaseReply::Released);
    assert_eq!(full.status().await, None);
    let second = recorded(full.won_after_a_crash(OnCrash::Rerun).await).await;
    is_refused(&full.gives_up(&second, true, GivenUp::Released).await);
    assert_eq!(full.status().await, Some(Status::Unknown));
}

#[tokio::test]
async fn an_operator_can_forget_a_result_but_cannot_resolve_a_crash() {
    let full = Full::soon();
    let (claim, grant) = full.won(OnCrash::Rerun).await;
    let complete = full.intent.complete(&claim, grant, "1", false);
    full.store.complete(&complete).await.expect("an answer");
    full.is_full(true);
    assert_eq!(full.status().await, Some(Status::Completed));
    let forgotten = full.store.resolve(&full.intent.resolve(grant.fence, Resolution::Forget)).await.expect("an answer");
    assert_eq!(forgotten, ResolveReply::Resolved);
    full.is_full(false);

    let (_, grant): (Claim, Grant) = full.won(OnCrash::Rerun).await;
    full.end_lease();
    full.is_full(true);
    is_refused(&full.store.resolve(&full.intent.resolve(grant.fence, Resolution::RunAgain)).await);
    is_refused(&full.store.resolve(&full.intent.resolve(grant.fence, Resolution::Forget)).await);
    is_refused(&full.store.claim(&full.intent.claim_on_crash(OnCrash::Refuse)).await);
    assert_eq!(full.status().await, Some(Status::Crashed));
}

#[tokio::test]
async fn a_full_server_can_forget_a_key() {
    let full = Full::soon();
    let engine = idem::Engine::new(RedisStore::from_url(&full.server.url()).expect("a URL"));
    let call = || engine.operation("pay").key("a");
    assert_eq!(call().run(async |_| Ok::<_, idem::Error>(1)).await, Ok(1));
    full.is_full(true);
    assert_eq!(call().forget().await, Ok(true));
    full.is_full(false);
    assert_eq!(call().run(async |_| Ok::<_, idem::Error>(2)).await, Ok(2));
}
