//! The fallback lookup. `tests/compat` covers it with records that release 0.1.0 wrote.

mod forget;
mod phases;
mod withdrawals;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use idem_core::protocol::{
    self, Claim, ClaimReply, Complete, CompleteReply, InspectReply, List, Page, ResolveReply, Step, Stored, Write,
};
use idem_core::store::{RecordStore, StoreError, Transaction};
use idem_core::{
    Attempt, Call, ConfigError, Durability, Engine, Error, ErrorKind, Errors, Fallback, Identity, MemoryStore,
    OnConflict, OnCrash, OnOutage, Policy,
};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// A store that several engines share. It also serves as a transaction that always commits.
#[derive(Debug, Clone, Default)]
struct Shared {
    records: Arc<MemoryStore>,
    latency: Duration,
    requests: Arc<AtomicU32>,
    is_misconfigured: Arc<AtomicBool>,
    is_down: Arc<AtomicBool>,
    fails_after_next_request: Arc<AtomicBool>,
    expires_after_next_request: Arc<AtomicBool>,
}

impl RecordStore for Shared {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        if !self.latency.is_zero() {
            sleep(self.latency).await;
        }
        self.requests.fetch_add(1, Relaxed);
        if self.is_misconfigured.load(Relaxed) {
            return Err(StoreError::Config("no schema".into()));
        }
        if self.is_down.load(Relaxed) {
            return Err(StoreError::Unavailable("down".into()));
        }
        let reply = self.records.update(identity, decide).await;
        self.is_down.fetch_or(self.fails_after_next_request.swap(false, Relaxed), Relaxed);
        if self.expires_after_next_request.swap(false, Relaxed) {
            self.records.update(identity, |_| Step { reply: (), write: Write::Delete }).await?;
        }
        reply
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.records.page(request).await
    }
}

impl Transaction<Self> for Shared {
    async fn claim(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        self.update(&request.identity, |stored| Step { write: Write::Nothing, ..protocol::claim(stored, request) })
            .await
    }

    async fn complete(&mut self, request: &Complete) -> Result<CompleteReply, StoreError> {
        let write = || Write::Put { record: request.finished(), life: request.retention };
        self.update(&request.identity, |_| Step { reply: CompleteReply::Completed, write: write() }).await
    }

    async fn undo_call(&mut self, _: u32) -> Result<(), StoreError> {
        Ok(())
    }
}

impl Shared {
    fn engine(&self) -> Engine {
        Engine::new(self.clone())
    }

    fn with(&self, fallback: Fallback) -> Engine {
        Engine::builder(self.clone()).fallback(fallback).build().expect("a valid fallback")
    }
}

/// Returns an old store, a new store, and an engine that moves from one to the other.
fn moving() -> (Shared, Shared, Engine) {
    let old = Shared::default();
    let new = Shared::default();
    let engine = new.with(Fallback::new().store(old.clone()));
    (old, new, engine)
}

fn pay(engine: &Engine, key: &str) -> Call {
    engine.operation("pay").key(key)
}

async fn run(call: Call, value: u32) -> Result<u32, ErrorKind> {
    call.run(async |_| Ok::<_, Error>(value)).await.map_err(|error| error.kind())
}

async fn run_in(call: Call, tx: &mut Shared, value: u32) -> Result<u32, ErrorKind> {
    call.run_in(tx, async |_, _| Ok::<_, Error>(value)).await.map_err(|error| error.kind())
}

async fn fail(call: Call, errors: Errors<Option<Error>>) {
    assert_eq!(call.errors(errors).run(async |_| Err::<u32, _>(None)).await, Err(None));
}

/// Drops a call in its body, which leaves its lease running.
async fn interrupt(call: Call) -> Attempt {
    let mut seen = None;
    let body = async |attempt| {
        seen = Some(attempt);
        pending::<Result<u32, Error>>().await
    };
    timeout(SECOND, call.run(body)).await.expect_err("the body hangs");
    seen.expect("the body started")
}

#[tokio::test(start_paused = true)]
async fn old_records_keep_their_meaning_and_new_keys_use_the_new_store() {
    let (old, new, engine) = moving();
    assert_eq!(run(pay(&old.engine(), "done"), 1).await, Ok(1));
    interrupt(pay(&old.engine(), "running")).await;
    fail(pay(&old.engine(), "unknown"), Errors::new().unknown(|_| true)).await;

    assert_eq!(run(pay(&engine, "done"), 2).await, Ok(1));
    assert_eq!(run(pay(&engine, "done").fingerprint(&9), 2).await, Err(ErrorKind::Mismatch));
    assert_eq!(run(pay(&engine, "running"), 2).await, Err(ErrorKind::InFlight));
    assert_eq!(run(pay(&engine, "unknown"), 2).await, Err(ErrorKind::UnknownOutcome));
    assert_eq!(run(pay(&engine, "new"), 2).await, Ok(2));
    assert_eq!(run(pay(&new.engine(), "new"), 3).await, Ok(2));
    assert_eq!(run(pay(&old.engine(), "new"), 3).await, Ok(3), "old processes cannot see new records");
}

#[tokio::test(start_paused = true)]
async fn a_takeover_continues_the_old_record() {
    let old = Shared::default();
    let engine = Shared::default().with(Fallback::new().store(old.clone()).renamed("charge", "pay"));
    let crashed = interrupt(old.engine().operation("charge").key("k")).await;
    let waiting = engine.operation("pay").policy(Policy::new().on_conflict(OnConflict::Wait(60 * SECOND)));
    let body = async |attempt: Attempt| {
        assert!(attempt.is_takeover() && attempt.fence() > crashed.fence());
        assert_eq!(attempt.downstream_key("bank"), crashed.downstream_key("bank"));
        sleep(100 * SECOND).await;
        assert_eq!(run(pay(&engine, "k"), 9).await, Err(ErrorKind::InFlight), "the lease is renewed");
        assert_eq!(engine.shutdown(SECOND).await, 1);
        Ok::<_, Error>(attempt.number())
    };
    assert_eq!(waiting.key("k").run(body).await, Ok(2));
    assert_eq!(run(old.engine().operation("charge").key("k"), 9).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn an_operator_resolves_an_old_record_through_the_new_engine() {
    let old = Shared::default();
    let engine = Shared::default().with(Fallback::new().store(old.clone()).renamed("charge", "pay"));
    fail(old.engine().operation("charge").key("k"), Errors::new().unknown(|_| true)).await;
    let error = pay(&engine, "k").run(async |_| Ok::<_, Error>(0)).await.expect_err("the outcome is unknown");
    let identity = error.identity().expect("an identity");
    let fence = error.fence().expect("a fence");
    assert!(matches!(engine.inspect(identity).await, Ok(InspectReply::Known(_))));
    assert_eq!(engine.resolve(identity, fence).completed(&7).await, Ok(ResolveReply::Resolved));
    assert_eq!(run(pay(&engine, "k"), 0).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_result_in_either_location_prevents_a_rerun() {
    let (old, new, engine) = moving();
    for (key, finished, released) in [("a", &old, &new), ("b", &new, &old)] {
        assert_eq!(run(pay(&finished.engine(), key), 1).await, Ok(1));
        fail(pay(&released.engine(), key), Errors::new()).await;
        assert_eq!(run(pay(&engine, key), 2).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_that_expires_during_the_lookup_is_claimed_in_the_new_location() {
    let (old, new, engine) = moving();
    assert_eq!(run(pay(&old.engine(), "k"), 1).await, Ok(1));
    old.expires_after_next_request.store(true, Relaxed);
    assert_eq!(run(pay(&engine, "k"), 2).await, Ok(2));
    assert_eq!(run(pay(&new.engine(), "k"), 3).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_old_store_follows_the_outage_policy() {
    let (old, _, engine) = moving();
    old.is_down.store(true, Relaxed);
    assert!(matches!(run(pay(&engine, "k"), 1).await, Err(ErrorKind::Store(_))));
    let lenient = engine.operation("pay").policy(Policy::new().on_outage(OnOutage::RunUnprotected));
    assert_eq!(run(lenient.key("k"), 2).await, Ok(2));
    assert_eq!(run(pay(&engine, "k"), 3).await, Ok(2), "the new store still replays");
}

#[tokio::test(start_paused = true)]
async fn only_affected_calls_send_an_additional_request() {
    for (fallback, requests) in [
        (Fallback::new().renamed("charge", "pay"), 4),
        (Fallback::new().renamed("send", "mail"), 2),
        (Fallback::new().first_release(SystemTime::now()), 2),
        (Fallback::new().before_tx(), 2),
    ] {
        let store = Shared::default();
        assert_eq!(run(pay(&store.with(fallback), "k"), 1).await, Ok(1));
        assert_eq!(store.requests.load(Relaxed), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn ambiguous_key_text_is_only_used_for_records_older_than_the_upgrade() {
    let hour = 3600 * SECOND;
    for (upgraded_at, expected) in [(SystemTime::now() - hour, 2), (SystemTime::now() + hour, 1)] {
        let engine = Shared::default().with(Fallback::new().first_release(upgraded_at));
        assert_eq!(run(engine.operation("pay").key(&(1, 2, 3)), 1).await, Ok(1));
        assert_eq!(run(engine.operation("pay").key(&(1, (2, 3))), 2).await, Ok(expected));
        for value in [1, 2] {
            assert_eq!(run(pay(&engine, "k").arg(&7).arg(&None::<u8>), value).await, Ok(1));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_function_that_moves_to_a_transaction_keeps_its_records() {
    let store = Shared::default();
    let mut tx = Shared::default();
    let engine = store.with(Fallback::new().operation("pay").before_tx());
    assert_eq!(run(pay(&engine, "done"), 1).await, Ok(1));
    fail(pay(&engine, "unknown"), Errors::new().unknown(|_| true)).await;
    fail(pay(&engine, "rejected"), Errors::new().reject(|_| true)).await;
    interrupt(pay(&engine, "crashed")).await;
    interrupt(pay(&engine, "refused")).await;

    assert_eq!(run_in(pay(&engine, "done"), &mut tx, 2).await, Ok(1));
    assert_eq!(run_in(pay(&engine, "unknown"), &mut tx, 2).await, Err(ErrorKind::UnknownOutcome));
    assert_eq!(run_in(pay(&engine, "crashed"), &mut tx, 2).await, Err(ErrorKind::InFlight));
    sleep(60 * SECOND).await;
    let refusing = engine.operation("pay").policy(Policy::new().on_crash(OnCrash::Refuse));
    assert_eq!(run_in(refusing.key("refused"), &mut tx, 2).await, Err(ErrorKind::UnknownOutcome));
    // Discarding the transaction is a rollback, after which the old records must mean the same.
    for cents in [1, 2] {
        let mut tx = Shared::default();
        assert_eq!(run_in(pay(&engine, "rejected").fingerprint(&cents), &mut tx, cents).await, Ok(cents));
        let body = async |_: &mut Shared, attempt: Attempt| Ok::<_, Error>(u32::from(attempt.is_takeover()));
        assert_eq!(pay(&engine, "crashed").run_in(&mut tx, body).await, Ok(1));
        assert_eq!(run_in(pay(&engine, "crashed"), &mut tx, 9).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_renamed_transactional_operation_keeps_its_results() {
    let engine = Shared::default().with(Fallback::new().renamed("charge", "pay"));
    let mut tx = Shared::default();
    assert_eq!(run_in(engine.operation("charge").key("old"), &mut tx, 1).await, Ok(1));
    assert_eq!(run_in(pay(&engine, "old"), &mut tx, 2).await, Ok(1));
    assert_eq!(run_in(pay(&engine, "new"), &mut tx, 2).await, Ok(2));
}

#[test]
fn a_fallback_to_the_current_location_is_rejected() {
    for fallback in [Fallback::new(), Fallback::new().operation("pay"), Fallback::new().renamed("pay", "pay")] {
        let built = Engine::builder(MemoryStore::new()).fallback(fallback).build();
        assert_eq!(built.err(), Some(ConfigError::Fallback));
    }
}

const DURABLE: Durability = Durability::Fsynced { timeout: SECOND };

#[tokio::test(start_paused = true)]
async fn a_resolution_is_confirmed_in_the_store_that_holds_the_record() {
    let durable = Engine::builder(MemoryStore::new()).policy(Policy::new().durability(DURABLE));
    for builder in [durable, Engine::transactions_only()] {
        let scratch = Shared::default();
        let old = MemoryStore::new();
        let crashed = interrupt(pay(&scratch.engine(), "k")).await;
        let read =
            |stored: Option<Stored<'_>>| Step { reply: stored.map(|it| it.record.clone()), write: Write::Nothing };
        let record = scratch.update(crashed.identity(), read).await.unwrap().unwrap();
        let put = || Step { reply: (), write: Write::Put { record: record.clone(), life: 60_000 } };
        old.update(crashed.identity(), |_| put()).await.unwrap();

        let engine = builder.fallback(Fallback::new().store(old)).build().unwrap();
        assert_eq!(engine.resolve(crashed.identity(), crashed.fence()).completed(&7).await, Ok(ResolveReply::Resolved));
    }
}

#[test]
fn the_old_store_must_support_its_own_durability_level() {
    let built = |fallback: Fallback| Engine::builder(MemoryStore::new()).fallback(fallback.durability(DURABLE)).build();
    assert_eq!(built(Fallback::new().store(Shared::default())).err(), Some(ConfigError::UnsupportedDurability));
    assert_eq!(built(Fallback::new().renamed("charge", "pay")).err(), Some(ConfigError::Fallback));
}

#[tokio::test(start_paused = true)]
async fn a_misconfigured_old_store_is_not_an_outage() {
    let (old, _, engine) = moving();
    old.is_misconfigured.store(true, Relaxed);
    let lenient = engine.operation("pay").policy(Policy::new().on_outage(OnOutage::RunUnprotected));
    assert_eq!(run(lenient.key("k"), 1).await, Err(ErrorKind::Config));
}

fn lenient(engine: &Engine, key: &str) -> Call {
    engine.operation("pay").policy(Policy::new().on_outage(OnOutage::RunUnprotected)).key(key)
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_one_old_store_does_not_hide_the_records_of_another() {
    let down = Shared::default();
    let up = Shared::default();
    down.is_down.store(true, Relaxed);
    assert_eq!(run(pay(&up.engine(), "done"), 1).await, Ok(1));
    fail(pay(&up.engine(), "unknown"), Errors::new().unknown(|_| true)).await;
    fail(pay(&up.engine(), "released"), Errors::new()).await;
    for stores in [[&down, &up], [&up, &down]] {
        let [first, second] = stores.map(|store| Fallback::new().store(store.clone()));
        let engine = Engine::builder(MemoryStore::new()).fallback(first).fallback(second).build().unwrap();
        assert_eq!(run(lenient(&engine, "done"), 2).await, Ok(1));
        assert_eq!(run(pay(&engine, "done"), 2).await, Ok(1));
        assert_eq!(run(lenient(&engine, "unknown"), 2).await, Err(ErrorKind::UnknownOutcome));
        assert!(matches!(run(pay(&engine, "released"), 2).await, Err(ErrorKind::Store(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_uses_the_new_store_if_the_old_one_fails_after_the_lookup() {
    let (old, _, engine) = moving();
    fail(pay(&old.engine(), "k"), Errors::new()).await;
    old.fails_after_next_request.store(true, Relaxed);
    assert_eq!(run(lenient(&engine, "k"), 1).await, Ok(1));
    assert_eq!(run(lenient(&engine, "k"), 2).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_known_duplicate_does_not_run_if_the_old_store_fails_after_the_lookup() {
    let (old, _, engine) = moving();
    assert_eq!(run(pay(&old.engine(), "k"), 1).await, Ok(1));
    old.fails_after_next_request.store(true, Relaxed);
    assert!(matches!(run(lenient(&engine, "k"), 2).await, Err(ErrorKind::Store(_))));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_replays_its_result_while_the_old_store_is_down() {
    let (old, _, engine) = moving();
    let mut tx = Shared::default();
    assert_eq!(run_in(pay(&engine, "k"), &mut tx, 1).await, Ok(1));
    old.is_down.store(true, Relaxed);
    assert_eq!(run_in(pay(&engine, "k"), &mut tx, 2).await, Ok(1));
    assert!(matches!(run_in(lenient(&engine, "new"), &mut tx, 2).await, Err(ErrorKind::Store(_))));
}
