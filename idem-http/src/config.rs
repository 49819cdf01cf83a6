//! The options of a layer.

use std::any::TypeId;
use std::borrow::Cow;
use std::sync::{Arc, Once};
use std::{fmt, slice};

use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, Uri};
use idem_core::macros::{HandlerEngine, Throttle};
use idem_core::{Engine, Operation, Policy};

use crate::admission::Admission;
use crate::body::Body;
use crate::context::TaskLocal;
use crate::fingerprint::{Comparison, Content};
use crate::problem::Problem;
use crate::verdict::Verdict;
use crate::{timeout, webhook};

pub(crate) type Route = dyn Fn(&Parts) -> Option<&Uri> + Send + Sync;
pub(crate) type Render = dyn Fn(Problem, &Parts) -> Response<Body> + Send + Sync;
pub(crate) type Admit = dyn Fn(&Parts, Admission) -> Admission + Send + Sync;
type ApplyScope<T> = dyn Fn(&Parts, Operation) -> T + Send + Sync;
type Scoped = Result<Operation, Box<Response<Body>>>;
type Predicate<T> = Arc<dyn Fn(&T) -> bool + Send + Sync>;

static IDEMPOTENCY_KEY: [HeaderName; 1] = [HeaderName::from_static("idempotency-key")];

/// Applies a request's scope to an operation.
pub(crate) enum Scope {
    Sync(Box<ApplyScope<Operation>>),
    /// An async scope function, which can also reject the request.
    Async(Box<ApplyScope<BoxFuture<'static, Scoped>>>),
}

/// The engine that a handler's annotated functions use if the layer's is not the current one.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum EngineChoice {
    Current,
    Layer,
}

/// The warnings that a layer and its clones have logged.
pub(crate) struct Warnings {
    pub(crate) overrides: [Once; 4],
    pub(crate) hung: Throttle,
    pub(crate) unread_failure: Throttle,
    pub(crate) large_request: Throttle,
    pub(crate) event_stream: Throttle,
}

#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
pub(crate) struct Config {
    pub(crate) engine: Engine,
    /// `None` if all clients share their keys. A scope function that captures nothing is stored with its `TypeId`,
    /// which lets nested layers recognize that they use the same function.
    pub(crate) scope: Option<Arc<(Scope, Option<TypeId>)>>,
    /// Empty until the layer is named, which it must be before it is applied.
    pub(crate) name: Cow<'static, str>,
    pub(crate) header: Option<HeaderName>,
    /// `None` unless `IdempotencyLayer::methods` was called.
    pub(crate) methods: Option<Arc<[Method]>>,
    pub(crate) is_required: bool,
    pub(crate) key_checks: Vec<Predicate<str>>,
    pub(crate) admit: Option<Arc<Admit>>,
    pub(crate) is_webhook: bool,
    /// Whether actix-web serves the requests. Its handlers can't leave their thread.
    pub(crate) is_actix: bool,
    pub(crate) max_request: Option<usize>,
    pub(crate) warnings: Arc<Warnings>,
    /// The policy in `storage`, combined with the engine's.
    pub(crate) policy: Policy,
    // An inner layer inherits the remaining options unless it sets them. Clones of a layer share these pointers.
    pub(crate) storage: Option<Arc<Storage>>,
    pub(crate) comparison: Option<Arc<Comparison>>,
    pub(crate) render: Option<Arc<Render>>,
    pub(crate) route: Option<Arc<Route>>,
    pub(crate) replay_header: Option<(HeaderName, HeaderValue)>,
    pub(crate) task_locals: Vec<Arc<dyn TaskLocal>>,
    pub(crate) cancels_on_disconnect: bool,
    pub(crate) engine_choice: Option<EngineChoice>,
    /// Not in `storage`, which would move an inner layer's responses to a record that older processes don't read.
    pub(crate) stores_event_streams: bool,
}

/// The options that determine what is stored.
#[derive(Clone, Default)]
pub(crate) struct Storage {
    pub(crate) policy: Option<Policy>,
    pub(crate) verdicts: Vec<fn(StatusCode) -> Verdict>,
    pub(crate) omitted: Vec<Predicate<HeaderName>>,
}

/// Adds the `later` policy to the `earlier` one, if there are both.
pub(crate) fn combine(earlier: Option<Policy>, later: Option<Policy>) -> Option<Policy> {
    earlier.into_iter().chain(later).reduce(|earlier, later| later.inherit_from(earlier))
}

impl Config {
    pub(crate) fn resolve_policy(&mut self) {
        let engine_policy = self.engine.policy();
        let own = self.storage.as_ref().and_then(|storage| storage.policy);
        self.policy = own.map_or(engine_policy, |own| own.inherit_from(engine_policy));
    }

    /// Returns the engine for the handler's annotated functions. Call this before the request can move to another task.
    pub(crate) fn handler_engine(&self) -> Option<HandlerEngine> {
        match self.engine_choice {
            None => Some(HandlerEngine::undisputed(&self.engine)),
            Some(EngineChoice::Layer) => Some(HandlerEngine::overriding(&self.engine)),
            Some(EngineChoice::Current) => HandlerEngine::current(),
        }
    }

    /// Returns whether the layer protects a request with this method. `has_header` looks for a header of the request.
    pub(crate) fn protects(&self, method: &str, has_header: impl FnMut(&HeaderName) -> bool) -> bool {
        match (&self.methods, method) {
            (Some(methods), _) => methods.iter().any(|listed| listed == method),
            // Svix can deliver by `PUT`, and the standard headers identify one message whatever its method.
            (None, "PUT") if self.is_webhook && self.header.is_none() => self.headers().iter().any(has_header),
            // If the method is not compared, a `DELETE` with the key of a `POST` would get its response and never run.
            (None, "PUT" | "DELETE") => {
                !self.is_webhook && self.comparison().covers_body() && self.headers().iter().any(has_header)
            }
            (None, _) => matches!(method, "POST" | "PATCH"),
        }
    }

    pub(crate) fn discards_response(&self) -> bool {
        self.policy.get_max_result() == 0
    }

    /// Returns the headers that may carry the key.
    pub(crate) fn headers(&self) -> &[HeaderName] {
        match &self.header {
            Some(header) => slice::from_ref(header),
            None if self.is_webhook => &webhook::HEADERS,
            None => &IDEMPOTENCY_KEY,
        }
    }

    pub(crate) fn comparison(&self) -> Cow<'_, Comparison> {
        let mut comparison = self.comparison.as_deref().map_or_default(Cow::Borrowed);
        if self.is_webhook && matches!(comparison.content, Content::Everything) {
            comparison.to_mut().content = Content::Nothing;
        }
        comparison
    }

    /// Classifies a response that has no verdict of its own.
    pub(crate) fn verdict(&self, status: StatusCode) -> Verdict {
        match Verdict::combined(self.storage.as_ref().map_or(&[], |storage| &storage.verdicts), status) {
            Verdict::Release | Verdict::Reject if timeout::is_status(status) && self.blocks_timeouts() => {
                Verdict::Unknown
            }
            verdict => self.block_if_server_error(verdict, status),
        }
    }

    /// Under `at_most_once`, turns `Release` into `Unknown` for a 5xx, because a server error does not prove that the
    /// side effect did not happen. This is not applied to a verdict that the handler has put in its response.
    pub(crate) fn block_if_server_error(&self, verdict: Verdict, status: StatusCode) -> Verdict {
        if verdict == Verdict::Release && status.is_server_error() { self.ambiguous_failure_verdict() } else { verdict }
    }

    /// Returns the verdict for a failure that may have followed the side effect.
    pub(crate) fn ambiguous_failure_verdict(&self) -> Verdict {
        if self.policy.get_at_most_once() { Verdict::Unknown } else { Verdict::Release }
    }

    /// Classifies a handler's problem. Its status only describes the idem call that failed, and the handler may have
    /// had its side effect before that call.
    pub(crate) fn problem_verdict(&self, status: StatusCode) -> Verdict {
        if self.policy.get_at_most_once() { Verdict::Unknown } else { status.into() }
    }

    pub(crate) fn requires_key(&self) -> bool {
        self.is_required || (self.policy.get_at_most_once() && !self.policy.get_run_without_key())
    }

    /// Whether a timeout inside the layer blocks the key. It may have cancelled the handler, so the crash policy
    /// decides.
    pub(crate) fn blocks_timeouts(&self) -> bool {
        self.policy.get_on_crash().must_not_repeat()
    }

    pub(crate) fn omits(&self, name: &HeaderName) -> bool {
        self.storage.iter().flat_map(|storage| &storage.omitted).any(|omits| omits(name))
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyLayer")
            .field("name", &self.name)
            .field("policy", &self.policy)
            .finish_non_exhaustive()
    }
}
