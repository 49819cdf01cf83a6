//! A memory store with fault injection.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem_core::protocol::{
    Claim, ClaimReply, Complete, CompleteReply, Cursor, List, Page, Release, ReleaseReply, Renew, RenewReply,
};
use idem_core::store::{Store, StoreError};
use idem_core::{Call, Engine, MemoryStore, Policy};
use tokio::time::{Instant, sleep};

pub(crate) const LEASE: Duration = Duration::from_secs(3);
/// How long after a renewal the next one is due.
pub(crate) const PERIOD: Duration = Duration::from_secs(1);
/// Renewals that are due within this window are sent in one batch.
pub(crate) const BATCH_WINDOW: Duration = Duration::from_millis(47);

pub(crate) const POLICY: Policy = Policy::new().lease(LEASE).valid();

pub(crate) fn job(engine: &Engine) -> Call {
    engine.operation("job").key("k").fingerprint(&())
}

/// What happens to the next request of one kind. Requests succeed once the injected faults are used up.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    /// It is applied at once, but its reply is delayed by this time.
    LateReply(Duration),
    /// It is applied after this time.
    Delayed(Duration),
    /// It is not applied, and fails with `StoreError::Unavailable`.
    Refused,
    /// It is not applied, and never gets a reply.
    Dropped,
    /// It is shed from the store's own queue.
    Shed,
    /// It fails with `StoreError::Corrupt`, instead of the step's own reply.
    Corrupt,
}

/// A memory store that injects faults, and records the times of renewals and the tokens of claims.
#[derive(Clone)]
pub(crate) struct Watched(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    store: MemoryStore,
    began: Instant,
    pub(crate) claims: Mutex<Vec<Fault>>,
    /// Whether each claim reports that it has found a record, as Redis does before a second round trip.
    pub(crate) notes_records: AtomicBool,
    pub(crate) renewals: Mutex<Vec<Fault>>,
    pub(crate) completions: Mutex<Vec<Fault>>,
    pub(crate) releases: Mutex<Vec<Fault>>,
    pub(crate) lists: Mutex<Vec<Fault>>,
    /// How many empty pages precede the records in a listing.
    pub(crate) empty_pages: AtomicU32,
    renewed: Mutex<Vec<Duration>>,
    /// The owner token of each claim.
    pub(crate) tokens: Mutex<Vec<String>>,
}

impl Watched {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Inner {
            store: MemoryStore::new(),
            began: Instant::now(),
            claims: Mutex::default(),
            notes_records: AtomicBool::new(false),
            renewals: Mutex::default(),
            completions: Mutex::default(),
            releases: Mutex::default(),
            lists: Mutex::default(),
            empty_pages: AtomicU32::new(0),
            renewed: Mutex::default(),
            tokens: Mutex::default(),
        }))
    }

    pub(crate) fn engine(&self, policy: Policy) -> Engine {
        Engine::builder(self.clone())
            .policy(policy)
            .store_timeout(Duration::from_mins(1))
            .build()
            .expect("a valid policy")
    }

    /// Returns the time of each renewal, measured from the store's creation.
    pub(crate) fn renewed(&self) -> Vec<Duration> {
        self.0.renewed.lock().expect("not poisoned").clone()
    }
}

pub(crate) fn inject(faults: &Mutex<Vec<Fault>>, next: &[Fault]) {
    *faults.lock().expect("not poisoned") = next.iter().rev().copied().collect();
}

async fn with_fault<R>(
    faults: &Mutex<Vec<Fault>>,
    step: impl Future<Output = Result<R, StoreError>>,
) -> Result<R, StoreError> {
    let next = faults.lock().expect("not poisoned").pop();
    match next {
        None => step.await,
        Some(Fault::LateReply(late)) => {
            let reply = step.await;
            sleep(late).await;
            reply
        }
        Some(Fault::Delayed(late)) => {
            sleep(late).await;
            step.await
        }
        Some(Fault::Refused) => Err(StoreError::Unavailable("refused".into())),
        Some(Fault::Shed) => {
            sleep(Duration::from_millis(100)).await;
            Err(StoreError::Unavailable(idem_core::store::Busy("no connection").into()))
        }
        Some(Fault::Corrupt) => Err(idem_core::record::Corrupt::UnknownVersion.into()),
        Some(Fault::Dropped) => std::future::pending().await,
    }
}

impl Store for Watched {
    async fn claim(&self, request: &Claim) -> Result<ClaimReply, StoreError> {
        let token = String::from_utf8_lossy(&request.token.to_text()).into_owned();
        self.0.tokens.lock().expect("not poisoned").push(token);
        if self.0.notes_records.load(Relaxed) {
            request.note_record();
        }
        with_fault(&self.0.claims, self.0.store.claim(request)).await
    }

    async fn renew(&self, request: &Renew) -> Result<RenewReply, StoreError> {
        // A renewal with a TTL of zero only checks the claim.
        if request.ttl > 0 {
            self.0.renewed.lock().expect("not poisoned").push(self.0.began.elapsed());
        }
        with_fault(&self.0.renewals, self.0.store.renew(request)).await
    }

    async fn complete(&self, request: &Complete) -> Result<CompleteReply, StoreError> {
        with_fault(&self.0.completions, self.0.store.complete(request)).await
    }

    async fn release(&self, request: &Release) -> Result<ReleaseReply, StoreError> {
        with_fault(&self.0.releases, self.0.store.release(request)).await
    }

    async fn list(&self, request: &List) -> Result<Page, StoreError> {
        let page = async {
            let number = request.from.map_or(0, |Cursor(number)| number);
            if number < self.0.empty_pages.load(Relaxed).into() {
                return Ok(Page { found: Vec::new(), next: Some(Cursor(number + 1)) });
            }
            self.0.store.list(&List::first(request.name.clone())).await
        };
        with_fault(&self.0.lists, page).await
    }

    delegate_admin!(store without list);
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watched")
    }
}
