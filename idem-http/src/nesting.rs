//! Coordinates idempotency layers that are nested inside each other.
//!
//! The outer layer claims first, because it can't know that there is an inner one. An inner layer with its own settings
//! has its own record, under the scopes of both, and the outer layer then stores nothing. Any other inner layer only
//! forwards the request.

mod compat;
mod options;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::request::Parts;
use idem_core::macros::{Alias, Withdrawal};
use idem_core::{Attempt, ErrorKind, Key};
use tokio::task;

use self::compat::Twin;
use crate::config::{Config, Scope};
use crate::prepare::{self, Prepared};
use crate::problem::Problem;
use crate::recording::{Recorded, Unstored};
use crate::target::Address;
use crate::verdict::Verdict;

/// A layer's claim on a record. Inner layers find this in the request's extensions.
pub(crate) struct Protection {
    pub(crate) config: Arc<Config>,
    pub(crate) withdrawal: Withdrawal,
    attempt: Attempt,
    address: Address,
    inner: Option<Box<Inner>>,
    task: Option<task::Id>,
    /// Whether an inner layer has taken responsibility for the request, by giving it a record of its own or by refusing
    /// it. This layer must then not store the response, because replaying it would bypass the middleware between the
    /// layers.
    is_handed_over: AtomicBool,
    /// Whether a claim that was handed over ends as a rejected attempt, instead of being withdrawn. Only [`compat`]
    /// sets it.
    counts_attempt: AtomicBool,
    /// Whether the request has passed through a layer that found no key, and that would not store its response here.
    is_secret: AtomicBool,
    /// Whether an inner layer has `store_event_streams`. It may leave the response to this layer.
    inner_stores_event_streams: AtomicBool,
}

/// What a layer with its own record knows about the layers around it.
pub(crate) struct Inner {
    /// The scopes of the enclosing layers' records, followed by this layer's own. A layer created with `shared` has an
    /// empty scope.
    scopes: Vec<String>,
    /// Whether a layer between this one and the enclosing records would not store the response.
    is_secret: bool,
    /// Set if the layer may have to continue a request in the enclosing layer's record.
    twin: Option<Twin>,
}

impl Protection {
    pub(crate) fn new(
        config: Arc<Config>,
        attempt: Attempt,
        address: Address,
        inner: Option<Box<Inner>>,
        task: Option<task::Id>,
    ) -> Arc<Self> {
        let is_secret = inner.as_ref().is_some_and(|inner| inner.is_secret);
        Arc::new(Self {
            config,
            withdrawal: Withdrawal::default(),
            attempt,
            address,
            inner,
            task,
            is_handed_over: AtomicBool::new(false),
            counts_attempt: AtomicBool::new(false),
            is_secret: AtomicBool::new(is_secret),
            inner_stores_event_streams: AtomicBool::new(false),
        })
    }

    /// Returns the enclosing layer's `Protection` from a request's extensions.
    pub(crate) fn enclosing(parts: &Parts) -> Option<&Arc<Self>> {
        parts.extensions.get()
    }

    fn scopes(&self) -> Vec<String> {
        self.inner.as_ref().map_or_else(|| vec![scope_text(&self.address)], |inner| inner.scopes.clone())
    }

    pub(crate) fn is_scoped(&self) -> bool {
        self.scopes().iter().any(|scope| !scope.is_empty())
    }

    /// Notes that the request has passed through `inner` without a key. This layer must not store a response that
    /// `inner` would discard, or would store for fewer clients or with fewer headers.
    pub(crate) fn pass_through(&self, inner: &Config, parts: &Parts) {
        let is_stricter = !self.has_scope_of(inner, parts) || !inner.omits_like(&self.config);
        self.is_secret.fetch_or(inner.discards_response() || is_stricter, Relaxed);
    }

    /// Returns whether `inner` would give the request no narrower scope than this layer has.
    fn has_scope_of(&self, inner: &Config, parts: &Parts) -> bool {
        // Middleware between the layers can make the same function return a different scope.
        inner.scopes_like(&self.config)
            && match inner.scope.as_deref() {
                None => true,
                Some((Scope::Sync(apply), _)) => {
                    let scoped = apply(parts, prepare::operation(inner));
                    scoped.scope_key().map(Key::as_str) == self.scopes().last().map(String::as_str)
                }
                // Such a function can reject a request, so it runs only for those that its layer protects.
                Some((Scope::Async(_), _)) => false,
            }
    }

    /// Whether the response must stay out of the record.
    pub(crate) fn discards_response(&self) -> bool {
        self.is_secret.load(Relaxed) || self.config.discards_response()
    }

    pub(crate) fn stores_event_streams(&self) -> bool {
        self.inner_stores_event_streams.load(Relaxed) || self.config.stores_event_streams
    }

    pub(crate) fn stores_response(&self) -> bool {
        self.attempt.is_protected() && !self.is_handed_over.load(Relaxed)
    }

    pub(crate) fn hand_over(&self) {
        self.is_handed_over.store(true, Relaxed);
    }

    /// Assigns a separate record to the inner layer that `own` configures. Returns `None` if that layer needs no
    /// record, because it would store the same response as this one.
    pub(crate) async fn enclose(
        self: &Arc<Self>,
        own: &Config,
        prepared: &mut Prepared,
    ) -> Result<Option<Box<Inner>>, Problem> {
        let Prepared { address, request, .. } = prepared;
        let mut scopes = self.scopes();
        let scope = scope_text(address);
        let is_same_key = self.address.key == address.key || !(own.derives_key() || self.config.derives_key());
        // Compare the resulting scopes as well as the scope functions, because middleware between the layers can make
        // the same function return a different scope.
        let is_same_scope = scope.is_empty() || scopes.last() == Some(&scope);
        let is_twin = is_same_key && is_same_scope && own.locates_like(&self.config);
        let has_record = !(is_twin && own.stores_like(&self.config));
        request.config.warn_about_overrides(&self.config, has_record);
        self.inner_stores_event_streams.fetch_or(own.stores_event_streams, Relaxed);
        if !has_record {
            return Ok(None);
        }
        self.hand_over();

        // The inner layer may once have been deployed without the outer layer, so also look for a record under the
        // inner layer's scope alone. This is safe in two cases: the outer layer has no scope, or it has the same scope
        // but another name. In any other case, the record found there could belong to another outer scope or to the
        // outer layer itself.
        let is_renamed = own.name != self.config.name && own.name != self.attempt.identity().name();
        let was_alone = match &scopes[..] {
            [outer] if *outer == scope => is_renamed && own.scopes_like(&self.config),
            [outer] => outer.is_empty(),
            _ => false,
        };
        if was_alone && !is_twin {
            address.aliases.push(Alias::default().scope(address.operation.scope_key()));
        }
        // A user ID may be unique only within its tenant, so the record's scope includes every enclosing scope.
        scopes.push(scope);
        address.operation = address.operation.clone().scope(&("nested", &scopes));

        let twin = if is_twin { Twin::find(self, address, request).await? } else { None };
        self.withdrawal.complete().await;
        prepared.task = self.task;
        Ok(Some(Inner { scopes, is_secret: self.is_secret.load(Relaxed), twin }.into()))
    }

    /// Runs `handling` as this layer's attempt.
    pub(crate) async fn run<E>(
        &self,
        handling: Pin<&mut impl Future<Output = Result<Recorded, Unstored<E>>>>,
    ) -> Result<Recorded, Unstored<E>> {
        let outcome = match self.inner.as_ref().and_then(|inner| inner.twin.as_ref()) {
            Some(twin) => Box::pin(twin.run(self, handling)).await,
            None => handling.await,
        };
        self.finish(outcome)
    }

    /// Ends an attempt. If its request was handed over, the claim is rejected or withdrawn.
    fn finish<E>(&self, outcome: Result<Recorded, Unstored<E>>) -> Result<Recorded, Unstored<E>> {
        if !self.is_handed_over.load(Relaxed) {
            return outcome;
        }
        if !self.counts_attempt.load(Relaxed) {
            self.withdrawal.request();
        }
        Err(match outcome {
            Ok(recorded) => Unstored::Response(Verdict::Reject, recorded.into()),
            Err(Unstored::Service(_, error)) => Unstored::Service(Verdict::Reject, error),
            Err(other) => other,
        })
    }

    /// Combines the options of the inner layer `own` with this one's.
    pub(crate) fn merge_options(&self, own: &Config) -> Result<Arc<Config>, Problem> {
        let mut combined = own.merge_with_outer(&self.config).map_err(|option| {
            tracing::error!(
                option,
                "this option has no effect inside another idempotency layer: set it on the outer one"
            );
            ErrorKind::Config
        })?;
        combined.stores_event_streams |= self.stores_event_streams();
        Ok(Arc::new(combined))
    }
}

fn scope_text(address: &Address) -> String {
    address.operation.scope_key().map_or("", Key::as_str).to_owned()
}
