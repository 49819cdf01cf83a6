//! How a layer shares a request with the layers inside it.
//!
//! The outer layer claims first, because it can't know that there is an inner one. An inner layer with the same name, scope and key
//! joins that record, and the outer layer applies its options. Any other takes over, and the outer layer withdraws its claim.

pub(crate) mod joined;

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use http::request::Parts;
use idem_core::{Attempt, ErrorKind, Key, OnCrash};
use tokio::sync::{mpsc, oneshot};
use tokio::task;

use self::joined::Interruption;
use crate::config::Config;
use crate::problem::Problem;
use crate::target::{Address, Target};

/// What the owner of a record receives from the layers inside it.
pub(crate) struct Inbox {
    /// Requests to withdraw the claim. Each gets the new attempt if the key is claimed again.
    pub(crate) withdrawals: mpsc::UnboundedReceiver<oneshot::Sender<Attempt>>,
    pub(crate) interruptions: mpsc::UnboundedReceiver<Interruption>,
}

/// A layer's hold on a record.
pub(crate) struct Hold {
    pub(crate) owner: Arc<Config>,
    name: Cow<'static, str>,
    key: String,
    /// The task in which the request reached the outermost layer.
    task: Option<task::Id>,
    /// The options of the innermost layer that has joined.
    options: Mutex<Arc<Config>>,
    is_delegated: AtomicBool,
    is_interrupted: AtomicBool,
    is_secret: AtomicBool,
    interruptions: mpsc::UnboundedSender<Interruption>,
    withdrawals: mpsc::UnboundedSender<oneshot::Sender<Attempt>>,
}

impl Hold {
    pub(crate) fn new(
        owner: Arc<Config>,
        name: Cow<'static, str>,
        key: String,
        outer: Option<&Protection>,
    ) -> (Arc<Self>, Inbox) {
        let (withdrawals, interruptions) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let hold = Self {
            options: Mutex::new(Arc::clone(&owner)),
            owner,
            name,
            key,
            task: outer.map_or_else(task::try_id, |outer| outer.hold.task),
            is_delegated: false.into(),
            is_interrupted: false.into(),
            is_secret: false.into(),
            interruptions: interruptions.0,
            withdrawals: withdrawals.0,
        };
        (Arc::new(hold), Inbox { withdrawals: withdrawals.1, interruptions: interruptions.1 })
    }

    /// Whether the owner may have taken over a crash that an inner layer refuses, in a request that never reached that layer.
    /// An operator who frees the key resets the attempt number.
    pub(crate) fn has_skipped_crash(&self, attempt: &Attempt) -> bool {
        let refuses = |config: &Config| config.policy().get_on_crash() == OnCrash::Refuse;
        attempt.is_takeover() && attempt.number() > 1 && refuses(&self.options()) && !refuses(&self.owner)
    }

    /// Whether the request has moved to another task.
    pub(crate) fn has_moved(&self) -> bool {
        task::try_id() != self.task
    }

    /// Whether a handler has started under this claim and did not finish.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Relaxed)
    }

    pub(crate) fn options(&self) -> Arc<Config> {
        Arc::clone(&self.options.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Notes that the request has passed through `inner` without a key. Its response is as secret as if it had one.
    pub(crate) fn pass_through(&self, inner: &Config) {
        self.is_secret.fetch_or(inner.discards(), Relaxed);
    }

    /// Whether the response must stay out of the record.
    pub(crate) fn discards(&self) -> bool {
        self.is_secret.load(Relaxed) || self.options().discards()
    }

    /// Whether an inner layer has taken over. This one must not store the response then, because a replay would bypass that layer.
    pub(crate) fn is_delegated(&self) -> bool {
        self.is_delegated.load(Relaxed)
    }

    pub(crate) fn delegate(&self) {
        self.is_delegated.store(true, Relaxed);
    }

    /// Has the owner withdraw its claim. Unless the request is delegated, it claims again with the current options.
    pub(crate) async fn withdraw(&self) -> Option<Attempt> {
        let (sender, attempt) = oneshot::channel();
        self.withdrawals.send(sender).ok()?;
        attempt.await.ok()
    }

    /// Applies an inner layer's options to this record, and returns the attempt that the handler runs as.
    ///
    /// Returns `None` if release 3193f33 has given the inner layer a record at `former`. That release only creates one while it
    /// holds the outer claim, so a lookup under this claim can't miss it.
    pub(crate) async fn join(
        &self,
        options: &Arc<Config>,
        former: &Target,
        mut attempt: Attempt,
    ) -> Result<Option<Attempt>, Problem> {
        let policy = options.policy();
        let has_former = || former.call(policy).has_record();
        if self.is_delegated() || (attempt.is_protected() && has_former().await?) {
            return Ok(None);
        }
        let claimed_with = self.options().policy();
        *self.options.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(options);
        if policy != claimed_with {
            let number = attempt.number();
            attempt = self.withdraw().await.ok_or(ErrorKind::InFlight)?;
            // Another process may have had the key between the two claims.
            if attempt.is_protected() && attempt.number() != number && has_former().await? {
                return Ok(None);
            }
        }
        Ok(Some(attempt))
    }
}

/// One of the layers that a request has passed.
#[derive(Clone)]
pub(crate) struct Level {
    /// Empty for a shared layer.
    scope: String,
    /// Whether it has the name, scope and key of the enclosing layer.
    pub(crate) joins: bool,
    /// Whether 3193f33 counts its scope, which also depends on its other options.
    pub(crate) is_counted: bool,
}

impl Level {
    pub(crate) fn new(own: &Config, scope: Option<&Key>, key: &str, outer: Option<&Protection>) -> Self {
        let scope = scope.map_or("", Key::as_str).to_owned();
        let shares_key = |hold: &Hold| hold.key == key || !(own.derives_key() || hold.owner.derives_key());
        let Some(outer) = outer.filter(|outer| shares_key(&outer.hold)) else {
            return Self { scope, joins: false, is_counted: true };
        };
        // Middleware between the layers can change what the same scope function returns.
        let repeats = |last: Option<&Self>| scope.is_empty() || last.is_some_and(|last| last.scope == scope);
        let is_counted =
            !(own.stores_like(&outer.config) && repeats(outer.levels.iter().rfind(|level| level.is_counted)));
        let joins = !is_counted
            || (own.locates_like(&outer.hold.owner) && repeats(outer.levels.iter().rfind(|level| !level.joins)));
        Self { scope, joins, is_counted }
    }

    /// The scope of a layer that has a record always counts.
    pub(crate) fn counted(self) -> Self {
        Self { is_counted: true, ..self }
    }
}

/// What a layer leaves in the request's extensions for the layers inside it.
pub(crate) struct Protection {
    pub(crate) config: Arc<Config>,
    pub(crate) hold: Arc<Hold>,
    /// Outermost first.
    pub(crate) levels: Vec<Level>,
}

impl Protection {
    /// Returns what the enclosing layer has left in a request.
    pub(crate) fn of(parts: &Parts) -> Option<&Self> {
        parts.extensions.get::<Arc<Self>>().map(Arc::as_ref)
    }

    pub(crate) fn is_scoped(&self) -> bool {
        self.levels.iter().any(|level| !level.scope.is_empty())
    }

    /// Adds the enclosing scopes to the address of an inner layer, because a user ID may be unique only within its tenant.
    pub(crate) fn enclose(&self, mut address: Address, own: &Config, level: &Level, scope: Option<Key>) -> Address {
        let nested = |counts: fn(&Level) -> bool| {
            let levels = self.levels.iter().filter(|level| counts(level)).chain([level]);
            ("nested", levels.map(|level| level.scope.as_str()).collect::<Vec<_>>())
        };
        // New keys go where 3193f33 looks for them.
        let current = nested(|level| level.is_counted);
        address.operation = address.operation.scope(&current);
        if level.joins {
            return address;
        }
        let others = [nested(|level| !level.joins), nested(|_| true)].into_iter().filter(|other| *other != current);
        address.scopes.extend(others.filter_map(|other| Key::of(&other).ok()).map(Some));
        // The layer may have run alone before. Those records are its own if the outer layer neither narrows nor uses that scope.
        if let [outer] = &self.levels[..] {
            let was_alone = if outer.scope == level.scope {
                own.scopes_like(&self.config) && own.name.as_ref().is_some_and(|name| *name != self.hold.name)
            } else {
                outer.scope.is_empty()
            };
            address.scopes.extend(was_alone.then_some(scope));
        }
        address
    }
}
