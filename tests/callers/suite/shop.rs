//! The service that the scenarios call, and the check that judges them all.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use idem::call::Errors;
use idem::{Attempt, Engine, EngineBuilder, Error, ErrorKind, Fallback, OnOutage, Policy};
use tokio::time::sleep;

use crate::stores::Backend;

/// The store timeout of the scenarios that are not about timeouts.
pub(crate) const AMPLE: Duration = Duration::from_secs(20);
/// The store timeout of those that are. A busy machine still meets it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// The lease outlasts every scenario, so a claim that is left behind blocks its key.
const POLICY: Policy = Policy::new().lease(Duration::from_mins(10));
const PROVIDER_LATENCY: Duration = Duration::from_millis(5);

/// An operation and an order.
type Key = (&'static str, u32);

/// What has happened to one key.
#[derive(Debug, Default)]
struct History {
    /// How often the body has started.
    runs: u32,
    /// The value of the first body that finished.
    receipt: Option<u64>,
    /// What each call has returned, unless it was cancelled.
    results: Vec<Result<u64, ErrorKind>>,
}

#[derive(Clone)]
pub(crate) struct Shop {
    pub(crate) engine: Engine,
    ledger: Arc<Mutex<BTreeMap<Key, History>>>,
}

impl Shop {
    /// Opens a shop whose operations run at most once.
    pub(crate) fn open(backend: &Backend, store_timeout: Duration) -> Self {
        Self::with_policy(backend.open(), store_timeout, POLICY.at_most_once())
    }

    /// Opens a shop whose operations run unprotected during an outage.
    pub(crate) fn failing_open(backend: &Backend, store_timeout: Duration) -> Self {
        Self::with_policy(backend.open(), store_timeout, POLICY.on_outage(OnOutage::RunUnprotected))
    }

    /// Opens a shop whose charges first look for a record under an earlier name.
    pub(crate) fn migrating(backend: &Backend, store_timeout: Duration) -> Self {
        let builder = backend.open().fallback(Fallback::new().renamed("bill", "charge"));
        Self::with_policy(builder, store_timeout, POLICY.at_most_once())
    }

    fn with_policy(builder: EngineBuilder, store_timeout: Duration, policy: Policy) -> Self {
        let engine = builder.policy(policy).store_timeout(store_timeout).build().expect("an engine");
        Self { engine, ledger: Arc::default() }
    }

    /// Opens the shop in a new engine, as another process would.
    pub(crate) fn restart(&self, backend: &Backend) -> Self {
        Self { ledger: Arc::clone(&self.ledger), ..Self::open(backend, AMPLE) }
    }

    pub(crate) async fn charge(&self, order: u32) -> u32 {
        self.call(("charge", order), |_| provider()).await;
        order
    }

    pub(crate) async fn mail(&self, order: u32) {
        self.call(("mail", order), |_| provider()).await;
    }

    pub(crate) async fn refund(&self, order: u32) {
        let body = |attempt: Attempt| async move {
            attempt.with_stable_provider_key("refund", |_| provider(), |_| idem::ProviderReply::Unknown).await
        };
        self.call(("refund", order), body).await;
    }

    /// Makes a charge that the provider declines. It leaves a record, but has no side effect.
    pub(crate) async fn decline(&self, order: u32) {
        let call = self.engine.operation("charge").key(&order).errors(Errors::new().reject(Option::<Error>::is_none));
        assert_eq!(call.run(async |_| Err::<u64, _>(None)).await, Err(None));
    }

    /// Makes a call, and returns whether it was protected. It is not in the ledger, because an unprotected call leaves no
    /// record and so runs again.
    pub(crate) async fn is_protected(&self, key: u32) -> Result<bool, Error> {
        self.engine.operation("notify").key(&key).run(async |attempt| Ok(attempt.is_protected())).await
    }

    /// Makes a call whose body does `work` and returns a unique receipt.
    pub(crate) async fn call<F: Future<Output = Result<(), Error>>>(&self, key: Key, work: impl FnOnce(Attempt) -> F) {
        static RECEIPTS: AtomicU64 = AtomicU64::new(0);
        self.ledger().entry(key).or_default();
        let call = self.engine.operation(key.0).key(&key.1).run(async |attempt| {
            self.ledger().entry(key).or_default().runs += 1;
            work(attempt).await?;
            let receipt = RECEIPTS.fetch_add(1, Ordering::Relaxed);
            self.ledger().entry(key).or_default().receipt.get_or_insert(receipt);
            Ok::<u64, Error>(receipt)
        });
        let result = Box::pin(call).await.map_err(|error| error.kind());
        self.ledger().entry(key).or_default().results.push(result);
    }

    /// Returns how many bodies have started.
    pub(crate) fn runs(&self) -> u32 {
        self.ledger().values().map(|history| history.runs).sum()
    }

    /// Returns how many calls have returned an error.
    pub(crate) fn failures(&self) -> usize {
        self.ledger().values().flat_map(|history| &history.results).filter(|result| result.is_err()).count()
    }

    /// Exempts the failures of one `kind` from the check, and returns their number.
    pub(crate) fn allow(&self, kind: ErrorKind) -> usize {
        let remove = |history: &mut History| history.results.extract_if(.., |result| *result == Err(kind)).count();
        self.ledger().values_mut().map(remove).sum()
    }

    /// Shuts down, and repeats each call in a new engine. Then asserts that each key's body has run once, and that every
    /// call has returned its value. A key that is blocked although its body never started fails on both counts.
    pub(crate) async fn check(&self, backend: &Backend) {
        assert_eq!(self.engine.shutdown(3 * AMPLE).await, 0, "calls or writes are stuck");
        let restarted = self.restart(backend);
        let keys: Vec<Key> = self.ledger().keys().copied().collect();
        assert!(!keys.is_empty(), "the scenario has made no call");
        stream::iter(keys).for_each_concurrent(32, |key| restarted.call(key, |_| provider())).await;

        let ledger = self.ledger();
        let broken: Vec<_> = ledger.iter().filter(|(_, history)| !history.is_correct()).collect();
        assert!(
            broken.is_empty(),
            "{} of {} keys broke the promise, such as {:?}",
            broken.len(),
            ledger.len(),
            broken[0]
        );
    }

    fn ledger(&self) -> MutexGuard<'_, BTreeMap<Key, History>> {
        self.ledger.lock().expect("no caller panics")
    }
}

impl History {
    fn is_correct(&self) -> bool {
        // A body that was cancelled counts as a crash, and holds its key.
        let expected = self.receipt.ok_or(ErrorKind::InFlight);
        self.runs == 1 && self.results.iter().all(|result| *result == expected)
    }
}

pub(crate) async fn provider() -> Result<(), Error> {
    sleep(PROVIDER_LATENCY).await;
    Ok(())
}

#[test]
fn the_check_rejects_a_repeat_another_value_a_failure_and_a_blocked_key() {
    let is_correct = |runs, receipt, result| History { runs, receipt, results: vec![result] }.is_correct();
    assert!(is_correct(1, Some(7), Ok(7)));
    assert!(!is_correct(2, Some(7), Ok(7)));
    assert!(!is_correct(1, Some(7), Ok(8)));
    assert!(!is_correct(1, Some(7), Err(ErrorKind::InFlight)));
    assert!(!is_correct(0, None, Err(ErrorKind::InFlight)));
}
