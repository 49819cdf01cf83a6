//! `PostgresStore::group_commit`.
//!
//! Most tests use a store with three connections, of which claims may use one. On a current-thread runtime, all claims
//! of a `join_all` wait before the first is sent, so the first one leads a batch with the next 29.

mod faults;
mod load;
mod settings;
mod sharing;

use futures_util::future::join_all;
use idem::postgres::PostgresStore;
use idem::store::conformance::Intent;
use idem::store::protocol::{Claim, ClaimReply, CompleteReply, Grant};
use idem::store::{Store, StoreError};
use sqlx::postgres::PgPoolOptions;
use sqlx::{PgPool, Postgres, Transaction};

use crate::support::{Db, eventually};

/// Starts a server on which a batch never reaches its time limit, so that a busy machine cannot split it.
async fn start(settings: &[&str]) -> Option<Db> {
    let db = Db::start(&[settings, &["search_path=public,pg_catalog"]].concat()).await?;
    db.run("CREATE FUNCTION statement_timestamp() RETURNS timestamptz RETURN 'infinity'::timestamptz").await;
    Some(db)
}

fn small_pool(url: &str) -> PgPool {
    PgPoolOptions::new().max_connections(3).test_before_acquire(false).connect_lazy(url).expect("a valid URL")
}

fn store(url: &str) -> PostgresStore {
    PostgresStore::with_pool(small_pool(url)).expect("enough connections").group_commit()
}

/// Returns a claim whose lease outlasts the test.
fn claim(key: &str) -> Claim {
    let mut claim = Intent::of(key).claim();
    claim.lease = 300_000;
    claim.ttl = 600_000;
    claim
}

fn intent(claim: &Claim) -> Intent {
    Intent { identity: claim.identity.clone(), fingerprint: claim.fingerprint }
}

/// Returns claims of the keys `prefix-000`, `prefix-001` and so on.
fn claims(prefix: &str, count: usize) -> Vec<Claim> {
    (0..count).map(|number| claim(&format!("{prefix}-{number:03}"))).collect()
}

async fn claim_all(store: &PostgresStore, claims: &[Claim]) -> Vec<Result<ClaimReply, StoreError>> {
    join_all(claims.iter().map(|claim| store.claim(claim))).await
}

#[track_caller]
fn granted(reply: Result<ClaimReply, StoreError>) -> Grant {
    match reply {
        Ok(ClaimReply::Acquired(grant)) => grant,
        other => panic!("the claim was not acquired: {other:?}"),
    }
}

async fn acquire_all(store: &PostgresStore, claims: &[Claim]) -> Vec<Grant> {
    claim_all(store, claims).await.into_iter().map(granted).collect()
}

/// Returns a result of at least `bytes` that names its key.
fn result(claim: &Claim, bytes: usize) -> String {
    format!("{}{}", claim.identity.text(), "-".repeat(bytes))
}

async fn complete(store: &PostgresStore, claim: &Claim, grant: Grant, bytes: usize) {
    let reply = store.complete(&intent(claim).complete(claim, grant, result(claim, bytes), false)).await;
    assert_eq!(reply.expect("a reply"), CompleteReply::Completed);
}

/// Claims the keys concurrently, and then stores their results concurrently.
async fn finish_all(store: &PostgresStore, claims: &[Claim], bytes: usize) {
    let grants = acquire_all(store, claims).await;
    join_all(claims.iter().zip(grants).map(|(claim, grant)| complete(store, claim, grant, bytes))).await;
}

/// Asserts that concurrent duplicates each get the result of their own key.
async fn replay_all(store: &PostgresStore, claims: &[Claim], bytes: usize) {
    for (claim, reply) in claims.iter().zip(claim_all(store, claims).await) {
        let Ok(ClaimReply::Replay(replay)) = reply else { panic!("not a replay: {reply:?}") };
        assert!(replay.kept.payload == result(claim, bytes), "{:?} got another result", claim.identity);
    }
}

/// Returns how many transactions have written the current rows whose keys start with `prefix`.
async fn commits(db: &Db, prefix: &str) -> i64 {
    db.number(&format!("SELECT count(DISTINCT xmin::text) FROM idem_records WHERE identity ~ '::{prefix}'")).await
}

/// Returns how many batches a server with `log_statement=all` has received.
fn logged_batches(db: &Db) -> usize {
    let log = db.server.log().expect("a log");
    log.split("LOG:  execute").skip(1).filter(|entry| entry.contains("WITH RECURSIVE")).count()
}

/// Holds each transaction that inserts a record just before it commits, until the gate is opened.
struct Gate<'a> {
    db: &'a Db,
    holder: Transaction<'static, Postgres>,
}

impl<'a> Gate<'a> {
    const WAITING: &'static str = "FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";

    async fn close(db: &'a Db) -> Self {
        db.run(
            "CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                 PERFORM pg_advisory_xact_lock_shared(1);
                 RETURN NULL;
             END $$;
             CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON idem_records INITIALLY DEFERRED
                 FOR EACH ROW EXECUTE FUNCTION gate()",
        )
        .await;
        let mut holder = db.pool.begin().await.expect("a transaction");
        sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *holder).await.expect("the lock");
        Self { db, holder }
    }

    /// Waits until a transaction has arrived, and returns its process ID.
    async fn arrival(&self) -> i64 {
        let has_arrived = async || self.db.number(&format!("SELECT count(*) {}", Self::WAITING)).await > 0;
        eventually("a batch reaches the gate", has_arrived).await;
        self.db.number(&format!("SELECT pid::bigint {}", Self::WAITING)).await
    }

    async fn open(self) {
        self.holder.commit().await.expect("it commits");
    }
}
