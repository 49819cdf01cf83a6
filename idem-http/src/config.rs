//! The options of a layer, and how the options of nested layers combine.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{HeaderName, Method, Response, StatusCode};
use idem_core::{Call, Engine, Key, OnConflict, OnOutage, Policy};

use crate::body::Body;
use crate::fingerprint::Comparison;
use crate::problem::Problem;
use crate::verdict::Verdict;

/// Applies the request's scope to a call and returns that scope too, or rejects the request.
pub(crate) type Scope = dyn Fn(&Parts, Call) -> BoxFuture<'static, Result<Scoped, Response<Body>>> + Send + Sync;
pub(crate) type Scoped = (Call, Option<Key>);
pub(crate) type Render = dyn Fn(Problem, &Parts) -> Response<Body> + Send + Sync;
type Predicate<T> = Arc<dyn Fn(&T) -> bool + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) engine: Engine,
    /// `None` if all clients share their keys.
    pub(crate) scope: Option<Arc<Scope>>,
    pub(crate) name: Option<Cow<'static, str>>,
    pub(crate) header: HeaderName,
    pub(crate) methods: Arc<[Method]>,
    pub(crate) is_required: bool,
    pub(crate) key_checks: Vec<Predicate<str>>,
    pub(crate) max_request: usize,
    // An inner layer inherits the remaining options unless it sets them. Clones of a layer share these pointers.
    pub(crate) storage: Option<Arc<Storage>>,
    pub(crate) comparison: Option<Arc<Comparison>>,
    pub(crate) render: Option<Arc<Render>>,
    pub(crate) cancels: bool,
    pub(crate) keeps_engine: bool,
}

/// The options that determine what is stored.
#[derive(Clone, Default)]
pub(crate) struct Storage {
    pub(crate) policy: Option<Policy>,
    pub(crate) verdict: Option<fn(StatusCode) -> Verdict>,
    pub(crate) omitted: Vec<Predicate<HeaderName>>,
}

impl Config {
    pub(crate) fn policy(&self) -> Policy {
        self.storage.as_ref().and_then(|storage| storage.policy).unwrap_or_else(|| self.engine.policy())
    }

    pub(crate) fn verdict(&self) -> fn(StatusCode) -> Verdict {
        self.storage.as_ref().and_then(|storage| storage.verdict).unwrap_or(Verdict::from)
    }

    pub(crate) fn omits(&self, name: &HeaderName) -> bool {
        self.storage.iter().flat_map(|storage| &storage.omitted).any(|omits| omits(name))
    }

    /// Whether `outer` stores responses the way this layer would. This compares the scope functions, because their results can be
    /// equal by coincidence: user 1 of tenant 1.
    pub(crate) fn stores_like(&self, outer: &Self) -> bool {
        self.engine.id() == outer.engine.id()
            && self.header == outer.header
            && (self.name.is_none() || self.name == outer.name)
            && inherits(self.scope.as_ref(), outer.scope.as_ref())
            && inherits(self.storage.as_ref(), outer.storage.as_ref())
    }

    /// Combines these options with those of an enclosing layer. Fails with the name of an option that `outer` would defeat,
    /// because it handles the request first.
    pub(crate) fn inside(&self, outer: &Self) -> Result<Self, &'static str> {
        let storage = match (&self.storage, &outer.storage) {
            (Some(own), Some(outer)) if !Arc::ptr_eq(own, outer) => Some(Arc::new(Storage {
                policy: own.policy.or(outer.policy),
                verdict: own.verdict.or(outer.verdict),
                omitted: [&own.omitted[..], &outer.omitted[..]].concat(),
            })),
            (own, outer) => own.as_ref().or(outer.as_ref()).cloned(),
        };
        let Self { comparison, render, cancels, keeps_engine, .. } = outer.clone();
        let combined = Self { storage, comparison, render, cancels, keeps_engine, ..self.clone() };
        let waits = |config: &Self| config.policy() != config.policy().on_conflict(OnConflict::Refuse);
        let fails_open = |config: &Self| config.policy() != config.policy().on_outage(OnOutage::Refuse);
        let defeated = [
            ("compare_*", !inherits(self.comparison.as_ref(), outer.comparison.as_ref())),
            ("render_errors", !inherits(self.render.as_ref(), outer.render.as_ref())),
            ("cancel_on_disconnect", self.cancels && !cancels),
            ("keep_current_engine", self.keeps_engine && !keeps_engine),
            ("OnConflict::Wait", waits(&combined) && !waits(outer)),
            ("OnOutage::RunUnprotected", fails_open(&combined) && !fails_open(outer)),
        ];
        defeated.into_iter().find(|(_, is_defeated)| *is_defeated).map_or(Ok(combined), |(option, _)| Err(option))
    }
}

fn inherits<T: ?Sized>(own: Option<&Arc<T>>, outer: Option<&Arc<T>>) -> bool {
    own.is_none_or(|own| outer.is_some_and(|outer| Arc::ptr_eq(own, outer)))
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyLayer")
            .field("name", &self.name)
            .field("policy", &self.policy())
            .finish_non_exhaustive()
    }
}
