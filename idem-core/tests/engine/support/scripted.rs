//! A memory store that can stall like Postgres, and whose requests about provider keys and lists of steps follow a script.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use idem_core::protocol::{List, Page, Step, Stored};
use idem_core::store::{Busy, RecordStore, StoreError};
use idem_core::{Identity, MemoryStore};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::server::SECOND;

/// What happens to one request. Requests succeed once the script has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    None,
    Refused,
    /// It is applied, but its reply is lost.
    LostReply,
    /// It is applied after this time.
    Delayed(Duration),
    /// It is shed after a third of a second.
    Shed,
    /// It takes two round trips.
    TwoSteps,
    Throttled,
    Denied,
    Config,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Scripted {
    memory: Arc<MemoryStore>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    script: VecDeque<Fault>,
    requests: usize,
    stalled_until: Option<Instant>,
}

impl Scripted {
    /// Replaces the script, and restarts the count of requests.
    pub(crate) fn script(&self, faults: impl IntoIterator<Item = Fault>) {
        let mut state = self.state();
        state.script = faults.into_iter().collect();
        state.requests = 0;
    }

    /// Returns the number of requests about provider keys and lists of steps.
    pub(crate) fn requests(&self) -> usize {
        self.state().requests
    }

    /// Serves no request for `time`, and sheds those that have waited for a third of a second.
    pub(crate) fn stall(&self, time: Duration) {
        self.state().stalled_until = Some(Instant::now() + time);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no request panics")
    }

    fn next_fault(&self, identity: &Identity) -> Fault {
        if !identity.is_side_record() {
            return Fault::None;
        }
        let mut state = self.state();
        state.requests += 1;
        state.script.pop_front().unwrap_or(Fault::None)
    }
}

impl RecordStore for Scripted {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        let stalled_until = self.state().stalled_until;
        if let Some(end) = stalled_until {
            let waited = timeout(SECOND / 3, sleep_until(end)).await;
            waited.map_err(|_| StoreError::Unavailable(Busy("no connection").into()))?;
        }
        match self.next_fault(identity) {
            Fault::None => {}
            Fault::Delayed(time) => sleep(time).await,
            Fault::Shed => {
                sleep(SECOND / 3).await;
                return Err(StoreError::Unavailable(Busy("no connection").into()));
            }
            Fault::TwoSteps => {
                sleep(SECOND / 1000).await;
                sleep(SECOND / 1000).await;
            }
            Fault::Refused => return Err(StoreError::Unavailable("refused".into())),
            Fault::Throttled => return Err(StoreError::throttled("throttled")),
            Fault::Denied => return Err(StoreError::Denied("denied".into())),
            Fault::Config => return Err(StoreError::Config("misconfigured".into())),
            Fault::LostReply => {
                self.memory.update(identity, decide).await?;
                return Err(StoreError::Ambiguous("disconnected".into()));
            }
        }
        self.memory.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.memory.page(request).await
    }
}
