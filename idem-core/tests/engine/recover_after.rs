//! A lookup that waits until the previous attempt's request can no longer be pending.

mod telemetry;

use std::cell::Cell;
use std::future::pending;
use std::num::NonZeroU32;
use std::time::Duration;

use idem_core::metrics::{CONFLICTS, UNKNOWN_OUTCOMES};
use idem_core::protocol::{
    Amend, AmendReply, Claim, ClaimReply, Complete, CompleteReply, Expected, InspectReply, List, Page, Reading,
    Release, ReleaseReply, Renew, RenewReply, Resolve, ResolveReply, Status,
};
use idem_core::store::StoreError;
use idem_core::{
    CachedStore, Call, Engine, Error, ErrorKind, Fallback, Fence, Identity, Key, MemoryStore, OnConflict, Policy, Store,
};
use metrics_util::debugging::DebuggingRecorder;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use crate::support::measured::Measured;
use crate::support::traced::Traced;
use crate::support::watched::{Fault, Watched, inject};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_mins(5);
/// The default lease, the 2 ms by which a store rounds it up, and `DELAY`.
const WAIT: Duration = Duration::from_millis(330_002);

#[derive(Debug, PartialEq, thiserror::Error)]
enum PayError {
    #[error("timeout")]
    Timeout,
    #[error(transparent)]
    Idem(#[from] Error),
}

type Paid = Result<u32, PayError>;

/// A provider that counts its lookups and requests.
#[derive(Default)]
struct Provider {
    finds: Option<u32>,
    is_down: Cell<bool>,
    lookups: Cell<u32>,
    requests: Cell<u32>,
}

impl Provider {
    async fn call(&self, call: Call, delay: Duration, reply: impl Future<Output = Paid>) -> Paid {
        let look_up = async || {
            self.lookups.set(self.lookups.get() + 1);
            if self.is_down.get() { Err(PayError::Timeout) } else { Ok(self.finds) }
        };
        let send = async |_| {
            self.requests.set(self.requests.get() + 1);
            reply.await
        };
        call.at_most_once().recover(look_up).after(delay).run(send).await
    }

    async fn pay(&self, engine: &Engine) -> Paid {
        self.call(call(engine), DELAY, async { Ok(2) }).await
    }

    async fn time_out(&self, engine: &Engine) {
        let reply = self.call(call(engine), DELAY, async { Err(PayError::Timeout) }).await;
        assert_eq!(reply, Err(PayError::Timeout));
    }

    /// Returns the numbers of lookups and of requests.
    fn counts(&self) -> (u32, u32) {
        (self.lookups.get(), self.requests.get())
    }
}

fn engine(policy: Policy) -> Engine {
    Engine::builder(MemoryStore::new()).policy(policy).build().expect("an engine")
}

fn call(engine: &Engine) -> Call {
    engine.operation("pay").key("k").fingerprint(&())
}

fn identity() -> Identity {
    Identity::new("pay", None, &Key::of("k").expect("a key"))
}

async fn status(engine: &Engine) -> (Status, Fence) {
    let InspectReply::Known(known) = engine.inspect(&identity()).await.expect("a reply") else { panic!("no record") };
    (known.status, known.fence)
}

fn idem_error(paid: Paid) -> Error {
    let Err(PayError::Idem(error)) = paid else { panic!("{paid:?}") };
    error
}

/// Returns the delay of a call that must wait.
fn retry_after(paid: Paid) -> Duration {
    let error = idem_error(paid);
    assert_eq!(error.kind(), ErrorKind::InFlight);
    assert!(error.to_string().contains("`recover_after`"), "{error}");
    error.retry_after().expect("a delay")
}

#[tokio::test(start_paused = true)]
async fn the_wait_counts_from_the_error_and_retries_do_not_postpone_it() {
    for (finds, result, requests) in [(Some(1), 1, 1), (None, 2, 2)] {
        let engine = engine(Policy::new());
        let provider = Provider { finds, ..Provider::default() };
        let slow_timeout = async {
            sleep(SECOND * 47).await;
            Err(PayError::Timeout)
        };
        assert_eq!(provider.call(call(&engine), DELAY, slow_timeout).await, Err(PayError::Timeout));
        let due = Instant::now() + WAIT;
        for pause in [SECOND; 330].into_iter().chain([MILLISECOND; 2]) {
            assert_eq!(retry_after(provider.pay(&engine).await), due - Instant::now());
            sleep(pause).await;
        }
        assert_eq!(provider.counts(), (0, 1));
        assert_eq!(provider.pay(&engine).await, Ok(result));
        assert_eq!(provider.pay(&engine).await, Ok(result));
        assert_eq!(provider.counts(), (1, requests));
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_the_wait_counts_from_the_last_renewal() {
    let engine = engine(Policy::new());
    let provider = Provider::default();
    timeout(SECOND * 45, provider.call(call(&engine), DELAY, pending())).await.unwrap_err();
    let (Status::InFlight { left }, fence) = status(&engine).await else { panic!("the lease has expired") };
    assert!(left > SECOND * 15, "{left:?}");
    sleep(left).await;
    assert_eq!(retry_after(provider.pay(&engine).await), DELAY);
    assert_eq!(status(&engine).await, (Status::Crashed, fence), "nothing was written");
    sleep(DELAY).await;
    assert_eq!(provider.pay(&engine).await, Ok(2));
    assert_eq!(provider.counts(), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_second_timeout_or_a_failed_lookup_restarts_the_wait() {
    let engine = engine(Policy::new());
    let provider = Provider::default();
    for _ in 0..2 {
        provider.time_out(&engine).await;
        assert_eq!(retry_after(provider.pay(&engine).await), WAIT);
        sleep(WAIT).await;
    }
    provider.is_down.set(true);
    assert_eq!(provider.pay(&engine).await, Err(PayError::Timeout));
    assert_eq!(retry_after(provider.pay(&engine).await), WAIT);
    assert_eq!(provider.counts(), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn only_the_timeout_logs_a_warning_and_waiting_counts_no_conflict() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engine = engine(Policy::new());
    let provider = Provider::default();
    let (traced, _tracing) = Traced::begin();
    provider.time_out(&engine).await;
    retry_after(provider.pay(&engine).await);
    let levels: Vec<_> = traced.seen().events.iter().map(|(level, _)| *level).collect();
    assert_eq!(levels, [Level::WARN, Level::DEBUG]);
    let measured = Measured::take(&recorder.snapshotter());
    assert_eq!([CONFLICTS, UNKNOWN_OUTCOMES].map(|name| measured.count(name, &[])), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_waits_only_if_its_limit_covers_the_wait() {
    let engine = engine(Policy::new().on_conflict(OnConflict::Wait(SECOND * 20)));
    let provider = Provider::default();
    provider.time_out(&engine).await;
    let began = Instant::now();
    assert_eq!(retry_after(provider.pay(&engine).await), WAIT);
    assert_eq!(began.elapsed(), Duration::ZERO);
    sleep(SECOND * 311).await;
    assert_eq!(provider.pay(&engine).await, Ok(2));
    assert!((WAIT..WAIT + SECOND / 10).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_last_attempt_is_still_looked_up_but_not_early() {
    for (finds, expected) in [(Some(1), Ok(1)), (None, Err(ErrorKind::Exhausted))] {
        let engine = engine(Policy::new().max_attempts(NonZeroU32::MIN));
        let provider = Provider { finds, ..Provider::default() };
        provider.time_out(&engine).await;
        assert_eq!(retry_after(provider.pay(&engine).await), WAIT);
        sleep(WAIT).await;
        let paid = provider.pay(&engine).await;
        assert_eq!(paid.map_err(|error| idem_error(Err(error)).kind()), expected);
        assert_eq!(provider.counts(), (1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_that_may_still_arrive_after_the_wait_is_withdrawn() {
    for (claims, is_withdrawn) in [(&[][..], false), (&[Fault::Dropped], true)] {
        let store = Watched::new();
        let engine = store.engine(Policy::new());
        let provider = Provider::default();
        provider.time_out(&engine).await;
        inject(&store.0.claims, claims);
        inject(&store.0.releases, &[Fault::Delayed(Duration::ZERO)]);
        retry_after(provider.pay(&engine).await);
        sleep(SECOND * 5).await;
        assert_eq!(store.0.releases.lock().unwrap().is_empty(), is_withdrawn);
    }
}

#[tokio::test(start_paused = true)]
async fn different_arguments_are_a_mismatch_during_the_wait() {
    let engine = engine(Policy::new());
    let provider = Provider::default();
    provider.time_out(&engine).await;
    let paid = provider.call(call(&engine).fingerprint(&1), DELAY, pending()).await;
    assert_eq!(idem_error(paid).kind(), ErrorKind::Mismatch);
}

#[tokio::test(start_paused = true)]
async fn a_resolution_ends_the_wait() {
    for (resolution, result, requests) in [("completed", 1, 1), ("rejected", 2, 2), ("run again", 2, 2)] {
        let engine = engine(Policy::new());
        let provider = Provider::default();
        provider.time_out(&engine).await;
        let identity = identity();
        let resolving = engine.resolve(&identity, status(&engine).await.1);
        let reply = match resolution {
            "completed" => resolving.completed(&1).await,
            "rejected" => resolving.rejected().await,
            _ => resolving.run_again().await,
        };
        assert_eq!(reply.unwrap(), ResolveReply::Resolved);
        assert_eq!(provider.pay(&engine).await, Ok(result), "{resolution}");
        assert_eq!(provider.counts(), (0, requests), "{resolution}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_an_operator_has_blocked_stays_blocked() {
    let engine = engine(Policy::new());
    let provider = Provider::default();
    engine.amend(&identity(), Expected::Absent).unknown().await.unwrap();
    sleep(WAIT * 2).await;
    assert_eq!(idem_error(provider.pay(&engine).await).kind(), ErrorKind::UnknownOutcome);
    assert_eq!(provider.counts(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_process_without_the_option_that_finds_the_crash_only_lengthens_the_wait() {
    let engine = engine(Policy::new());
    let provider = Provider::default();
    timeout(SECOND, provider.call(call(&engine), DELAY, pending())).await.unwrap_err();
    sleep(SECOND * 100).await;
    let blocked = call(&engine).at_most_once().run(async |_| Paid::Ok(3)).await;
    assert_eq!(idem_error(blocked).kind(), ErrorKind::UnknownOutcome);
    assert_eq!(retry_after(provider.pay(&engine).await), WAIT);
}

#[tokio::test(start_paused = true)]
async fn the_wait_applies_behind_a_cache_and_in_a_fallback_store() {
    let old = MemoryStore::new();
    let cached = Engine::new(CachedStore::new(old.clone(), 1 << 20, WAIT * 2));
    let moved = Engine::builder(MemoryStore::new()).fallback(Fallback::new().store(old)).build().unwrap();
    let provider = Provider { finds: Some(1), ..Provider::default() };
    provider.time_out(&cached).await;
    sleep(SECOND * 330).await;
    for engine in [&cached, &moved] {
        assert_eq!(retry_after(provider.pay(engine).await), MILLISECOND * 2);
    }
    sleep(MILLISECOND * 2).await;
    for engine in [&moved, &cached] {
        assert_eq!(provider.pay(engine).await, Ok(1));
    }
    assert_eq!(provider.counts(), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_ignores_the_option_stays_blocked() {
    for has_crashed in [false, true] {
        let engine = Engine::new(Unaware::default());
        let provider = Provider::default();
        if has_crashed {
            timeout(SECOND, provider.call(call(&engine), DELAY, pending())).await.unwrap_err();
        } else {
            provider.time_out(&engine).await;
        }
        for _ in 0..2 {
            sleep(WAIT).await;
            assert_eq!(idem_error(provider.pay(&engine).await).kind(), ErrorKind::UnknownOutcome);
        }
        assert_eq!(provider.counts(), (0, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_delay_above_one_day_is_rejected() {
    let day = SECOND * 86_400;
    let provider = Provider::default();
    let error = idem_error(provider.call(call(&engine(Policy::new())), day + MILLISECOND, async { Ok(2) }).await);
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(format!("{error:?}").contains("`recover_after` must be at most one day"), "{error:?}");
    assert_eq!(provider.counts(), (0, 0));
    assert_eq!(provider.call(call(&engine(Policy::new())), day, async { Ok(2) }).await, Ok(2));
}

/// A custom store that was written before `Claim::recover_after` existed.
#[derive(Debug, Default)]
struct Unaware(MemoryStore);

impl Store for Unaware {
    async fn claim(&self, request: &Claim) -> Result<ClaimReply, StoreError> {
        let mut request = request.clone();
        request.recover_after = None;
        self.0.claim(&request).await
    }

    async fn renew(&self, request: &Renew) -> Result<RenewReply, StoreError> {
        self.0.renew(request).await
    }

    async fn complete(&self, request: &Complete) -> Result<CompleteReply, StoreError> {
        self.0.complete(request).await
    }

    async fn release(&self, request: &Release) -> Result<ReleaseReply, StoreError> {
        self.0.release(request).await
    }

    async fn resolve(&self, request: &Resolve) -> Result<ResolveReply, StoreError> {
        self.0.resolve(request).await
    }

    async fn amend(&self, request: &Amend) -> Result<AmendReply, StoreError> {
        self.0.amend(request).await
    }

    async fn read(&self, identity: &Identity) -> Result<Reading, StoreError> {
        self.0.read(identity).await
    }

    async fn inspect(&self, identity: &Identity) -> Result<InspectReply, StoreError> {
        self.0.inspect(identity).await
    }

    async fn list(&self, request: &List) -> Result<Page, StoreError> {
        self.0.list(request).await
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_lookup_that_leaves_too_little_of_the_lease_can_be_retried() {
    let store = Watched::new();
    let engine = store.engine(Policy::new());
    let provider = Provider::default();
    provider.time_out(&engine).await;
    sleep(WAIT).await;

    inject(&store.0.renewals, &vec![Fault::Refused; 1000]);
    let look_up = async || {
        sleep(25 * SECOND).await;
        Ok(None)
    };
    let slow = call(&engine).at_most_once().recover(look_up).after(DELAY);
    let error = idem_error(slow.run(async |_| panic!("the body runs")).await);
    assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::LeaseLost, true));
    sleep(WAIT).await;
    assert_eq!(provider.pay(&engine).await, Ok(2));
}
