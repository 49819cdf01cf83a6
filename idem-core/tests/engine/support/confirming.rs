//! A memory store whose confirmations follow a script.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem_core::preflight::{Fault, Grade, Preflight};
use idem_core::protocol::{Confirm, ConfirmReply, List, Page, Step, Stored};
use idem_core::store::{Cause, RecordStore, StoreError};
use idem_core::{Durability, Engine, Identity, MemoryStore, Policy};

pub(crate) const TIMEOUT: Duration = Duration::from_millis(750);
pub(crate) const LEVEL: Durability = Durability::Replicated { replicas: 1, timeout: TIMEOUT };

/// What happens to one confirmation. Confirmations succeed once the script has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Wait {
    Succeeds,
    Takes(Duration),
    Replies(ConfirmReply),
    RepliesAfter(Duration, ConfirmReply),
    Fails,
}

pub(crate) const TIMES_OUT: Wait = Wait::Replies(ConfirmReply::NotYet);

#[derive(Debug, Clone, Default)]
pub(crate) struct Confirming {
    store: Arc<MemoryStore>,
    script: Arc<Mutex<VecDeque<Wait>>>,
}

impl Confirming {
    pub(crate) fn new(script: &[Wait]) -> Self {
        Self { script: Arc::new(Mutex::new(script.to_vec().into())), ..Self::default() }
    }

    pub(crate) fn engine(self, policy: Policy) -> Engine {
        Engine::builder(self).policy(policy).build().expect("a valid policy")
    }
}

impl RecordStore for Confirming {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        self.store.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.store.page(request).await
    }

    fn supports(&self, _: Durability) -> bool {
        true
    }

    async fn confirm(&self, request: &Confirm) -> Result<ConfirmReply, StoreError> {
        let next = self.script.lock().expect("not poisoned").pop_front();
        match next.unwrap_or(Wait::Succeeds) {
            Wait::Succeeds => {}
            Wait::Takes(time) => tokio::time::sleep(time).await,
            Wait::Replies(reply) => return Ok(reply),
            Wait::RepliesAfter(time, reply) => {
                tokio::time::sleep(time).await;
                return Ok(reply);
            }
            Wait::Fails => return Err(StoreError::Unavailable("demoted".into())),
        }
        self.store.confirm(request).await
    }

    async fn preflight(&self, level: Durability) -> Result<Preflight, Cause> {
        let mut preflight = Preflight::new();
        let grade = if level == LEVEL { Grade::Survives } else { Grade::Loses };
        preflight.report(Fault::Failover, grade, format!("{level:?}"));
        Ok(preflight)
    }
}
