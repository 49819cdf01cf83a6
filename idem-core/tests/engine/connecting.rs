//! Calls on a store whose client times out while it connects.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use idem_core::protocol::{List, Page, Step, Stored};
use idem_core::store::{RecordStore, StoreError};
use idem_core::{Engine, ErrorKind, Identity, MemoryStore, Policy, StoreErrorKind};
use tokio::time::sleep;

use crate::support::server::{SECOND, call, engine, ran_once};

const REACHABLE: usize = 0;
const SILENT: usize = 1;
const REFUSED: usize = 2;
const DENIED: usize = 3;

/// A store on which the key decides how connecting ends.
#[derive(Debug, Clone, Default)]
struct Patchy {
    memory: Arc<MemoryStore>,
    failures: Arc<AtomicU32>,
}

impl Patchy {
    /// Makes a call that fails unsent, and returns the number of its tries.
    async fn tries(&self, engine: &Engine, key: usize) -> u32 {
        let error = call(engine.clone(), key, Duration::ZERO).await.expect_err("no connection");
        assert!(key == DENIED || error.kind() == ErrorKind::Store(StoreErrorKind::Unavailable), "{error}");
        self.failures.swap(0, SeqCst)
    }
}

impl RecordStore for Patchy {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        let (millis, error) = match identity.key_parts().expect("a short key")[0].parse().expect("a number") {
            SILENT => (400, StoreError::Unavailable("timed out".into())),
            REFUSED => (1, StoreError::Unavailable("refused".into())),
            DENIED => (400, StoreError::Denied("wrong password".into())),
            _ => return self.memory.update(identity, decide).await,
        };
        self.failures.fetch_add(1, SeqCst);
        sleep(Duration::from_millis(millis)).await;
        Err(error)
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.memory.page(request).await
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_connect_timeout_of_an_outage_is_retried() {
    for is_moving in [false, true] {
        let store = Patchy::default();
        let engine = engine(&store, Policy::new(), is_moving);
        assert_eq!(store.tries(&engine, SILENT).await, 2);
        assert_eq!(store.tries(&engine, SILENT).await, 1);
        sleep(60 * SECOND).await;
        assert_eq!(store.tries(&engine, SILENT).await, 1);

        assert!(ran_once(&call(engine.clone(), REACHABLE, Duration::ZERO).await));
        assert_eq!(store.tries(&engine, SILENT).await, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_connect_timeout_is_retried_only_once_while_other_calls_succeed() {
    for is_moving in [false, true] {
        let store = Patchy::default();
        let engine = engine(&store, Policy::new(), is_moving);
        let other = async {
            sleep(SECOND * 6 / 10).await;
            assert!(ran_once(&call(engine.clone(), REACHABLE, Duration::ZERO).await));
        };
        let (tries, ()) = tokio::join!(store.tries(&engine, SILENT), other);
        assert_eq!(tries, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_or_denied_connection_is_not_retried() {
    for key in [REFUSED, DENIED] {
        let store = Patchy::default();
        assert_eq!(store.tries(&engine(&store, Policy::new(), false), key).await, 1);
    }
}
