//! The options of a layer, and how the options of nested layers combine.

use std::any::TypeId;
use std::borrow::Cow;
use std::sync::{Arc, Once};
use std::{fmt, slice};

use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, Uri};
use idem_core::{Engine, Key, OnConflict, OnCrash, OnOutage, Operation, Policy};

use crate::admission::Admission;
use crate::body::Body;
use crate::context::TaskLocal;
use crate::fingerprint::{Comparison, Content};
use crate::problem::Problem;
use crate::verdict::Verdict;
use crate::{timeout, webhook};

/// Applies the request's scope to an operation and returns that scope too, or rejects the request.
pub(crate) type ApplyScope =
    dyn Fn(&Parts, Operation) -> BoxFuture<'static, Result<Scoped, Response<Body>>> + Send + Sync;
pub(crate) type Scoped = (Operation, Option<Key>);
pub(crate) type Route = dyn Fn(&Parts) -> (Option<&str>, Option<&Uri>) + Send + Sync;
pub(crate) type Render = dyn Fn(Problem, &Parts) -> Response<Body> + Send + Sync;
pub(crate) type Admit = dyn Fn(&Parts, Admission) -> Admission + Send + Sync;
type Predicate<T> = Arc<dyn Fn(&T) -> bool + Send + Sync>;

static IDEMPOTENCY_KEY: [HeaderName; 1] = [HeaderName::from_static("idempotency-key")];

pub(crate) struct Scope {
    pub(crate) apply: Box<ApplyScope>,
    /// The type of the user's function if it captures nothing, so that all of its instances are the same function.
    pub(crate) stateless: Option<TypeId>,
}

/// The warnings that a layer and its clones have logged.
pub(crate) struct Warnings {
    pub(crate) no_route: Once,
    overrides: [Once; 7],
}

impl Default for Warnings {
    fn default() -> Self {
        Self { no_route: Once::new(), overrides: [const { Once::new() }; 7] }
    }
}

#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
pub(crate) struct Config {
    pub(crate) engine: Engine,
    /// `None` if all clients share their keys.
    pub(crate) scope: Option<Arc<Scope>>,
    pub(crate) name: Option<Cow<'static, str>>,
    pub(crate) header: Option<HeaderName>,
    pub(crate) methods: Arc<[Method]>,
    pub(crate) is_required: bool,
    pub(crate) key_checks: Vec<Predicate<str>>,
    pub(crate) admit: Option<Arc<Admit>>,
    pub(crate) is_webhook: bool,
    /// Whether actix-web serves the requests. Its handlers can't leave their thread.
    pub(crate) is_actix: bool,
    pub(crate) max_request: Option<usize>,
    pub(crate) warnings: Arc<Warnings>,
    // An inner layer inherits the remaining options unless it sets them. Clones of a layer share these pointers.
    pub(crate) storage: Option<Arc<Storage>>,
    pub(crate) comparison: Option<Arc<Comparison>>,
    pub(crate) render: Option<Arc<Render>>,
    pub(crate) route: Option<Arc<Route>>,
    pub(crate) replay_header: Option<(HeaderName, HeaderValue)>,
    pub(crate) locals: Vec<Arc<dyn TaskLocal>>,
    pub(crate) overlaps: bool,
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
        let base = self.engine.policy();
        self.storage.as_ref().and_then(|storage| storage.policy).map_or(base, |policy| policy.inherit_from(base))
    }

    /// Returns the engine for annotated functions that the handler calls, unless they keep the current one.
    pub(crate) fn handler_engine(&self) -> Option<&Engine> {
        (!self.keeps_engine).then_some(&self.engine)
    }

    pub(crate) fn discards(&self) -> bool {
        self.policy().get_max_result() == 0
    }

    /// Returns the headers that may carry the key.
    pub(crate) fn headers(&self) -> &[HeaderName] {
        match &self.header {
            Some(header) => slice::from_ref(header),
            None if self.is_webhook => &webhook::HEADERS,
            None => &IDEMPOTENCY_KEY,
        }
    }

    /// Whether the key may be something other than the header's value.
    pub(crate) fn derives_key(&self) -> bool {
        self.admit.is_some() || self.is_webhook
    }

    pub(crate) fn comparison(&self) -> Cow<'_, Comparison> {
        let mut comparison = self.comparison.as_deref().map(Cow::Borrowed).unwrap_or_default();
        if self.is_webhook && matches!(comparison.content, Content::Everything) {
            comparison.to_mut().content = Content::Nothing;
        }
        comparison
    }

    /// Classifies a response that has no verdict of its own.
    pub(crate) fn verdict(&self, status: StatusCode) -> Verdict {
        match self.storage.as_ref().and_then(|storage| storage.verdict).unwrap_or(Verdict::from)(status) {
            Verdict::Release | Verdict::Reject if timeout::is_status(status) && self.blocks_timeouts() => {
                Verdict::Unknown
            }
            verdict => verdict,
        }
    }

    /// A timeout inside the layer may have cancelled the handler, so the crash policy applies.
    pub(crate) fn blocks_timeouts(&self) -> bool {
        self.policy().get_on_crash() != OnCrash::Rerun
    }

    pub(crate) fn omits(&self, name: &HeaderName) -> bool {
        self.storage.iter().flat_map(|storage| &storage.omitted).any(|omits| omits(name))
    }

    /// Whether this layer adds nothing to the scope of `outer`. This compares the functions, because their results can be equal by
    /// coincidence: user 1 of tenant 1.
    pub(crate) fn scopes_like(&self, outer: &Self) -> bool {
        let stateless = |config: &Self| config.scope.as_ref()?.stateless;
        inherits(self.scope.as_ref(), outer.scope.as_ref())
            || stateless(self).is_some_and(|own| Some(own) == stateless(outer))
    }

    /// Whether this layer finds its store, name, scope and key as `outer` does.
    pub(crate) fn locates_like(&self, outer: &Self) -> bool {
        self.engine.id() == outer.engine.id()
            && self.headers() == outer.headers()
            && (self.name.is_none() || self.name == outer.name)
            && self.scopes_like(outer)
    }

    /// Whether release 3193f33 lets this layer use the record of `outer`.
    pub(crate) fn stores_like(&self, outer: &Self) -> bool {
        self.locates_like(outer)
            && inherits(self.scope.as_ref(), outer.scope.as_ref())
            && inherits(self.storage.as_ref(), outer.storage.as_ref())
    }

    /// Combines these options with those of an enclosing layer. Fails with the name of an option that `outer` would defeat,
    /// because it handles the request first.
    pub(crate) fn inside(&self, outer: &Self) -> Result<Self, &'static str> {
        let base = self.engine.policy();
        let storage = match (&self.storage, &outer.storage) {
            (Some(own), Some(outer)) if !Arc::ptr_eq(own, outer) => Some(Arc::new(Storage {
                policy: own
                    .policy
                    .map(|own| own.inherit_from(outer.policy.map_or(base, |outer| outer.inherit_from(base))))
                    .or(outer.policy),
                verdict: own.verdict.or(outer.verdict),
                omitted: [&own.omitted[..], &outer.omitted[..]].concat(),
            })),
            (own, outer) => own.as_ref().or(outer.as_ref()).cloned(),
        };
        let Self { comparison, render, cancels, keeps_engine, .. } = outer.clone();
        let (route, overlaps) =
            (self.route.as_ref().or(outer.route.as_ref()).cloned(), self.overlaps || outer.overlaps);
        let mut combined = Self { storage, comparison, render, route, overlaps, cancels, keeps_engine, ..self.clone() };
        combined.replay_header = self.replay_header.as_ref().or(outer.replay_header.as_ref()).cloned();
        combined.locals.extend(outer.locals.iter().cloned());
        let defeated = [
            ("compare_*", !inherits(self.comparison.as_ref(), outer.comparison.as_ref())),
            ("render_errors", !inherits(self.render.as_ref(), outer.render.as_ref())),
            ("cancel_on_disconnect", self.cancels && !cancels),
            ("keep_current_engine", self.keeps_engine && !keeps_engine),
        ];
        defeated.into_iter().find(|(_, is_defeated)| *is_defeated).map_or(Ok(combined), |(option, _)| Err(option))
    }

    /// Warns of the options that can't take full effect because `outer` claims first. `joins` is set if they use one record.
    pub(crate) fn warn_of_overrides(&self, outer: &Self, joins: bool) {
        let (own, first) = (self.policy(), outer.policy());
        let wait = |policy: Policy| match policy.get_on_conflict() {
            OnConflict::Wait(limit) => Some(limit),
            _ => None,
        };
        let attempts = |policy: Policy| policy.get_max_attempts().map_or(u32::MAX, u32::from);
        let overrides = [
            ("OnConflict::Wait", wait(own) > wait(first) && (joins || wait(first).is_none())),
            (
                "OnOutage::RunUnprotected",
                own.get_on_outage() != OnOutage::Refuse && first.get_on_outage() == OnOutage::Refuse,
            ),
            (
                "OnCrash::Rerun",
                joins && own.get_on_crash() == OnCrash::Rerun && first.get_on_crash() == OnCrash::Refuse,
            ),
            ("max_attempts", joins && attempts(own) > attempts(first)),
            ("route", joins && self.route.is_some() && outer.route.is_none()),
            ("overlap", joins && self.overlaps && !outer.overlaps),
            ("replay_header", joins && self.replay_header != outer.replay_header),
        ];
        for ((option, is_overridden), warning) in overrides.into_iter().zip(&self.warnings.overrides) {
            if is_overridden {
                warning.call_once(|| {
                    tracing::warn!(
                        option,
                        "an outer idempotency layer claims the key first and lacks this option: set it there too"
                    );
                });
            }
        }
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
