//! The layer and its options: [`IdempotencyLayer`].

use std::any::TypeId;
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Once};

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, Uri};
use http_body::Body as HttpBody;
use idem_core::macros::Throttle;
use idem_core::{Engine, Fingerprint, IdempotencyKey, Policy};
use serde::Serialize;
use tokio::task::LocalKey;
use tower_layer::Layer;

use crate::admission::Admission;
use crate::body::{Body, BoxError};
use crate::config::{Config, EngineChoice, Scope, Storage, Warnings, combine};
use crate::fingerprint::{Comparison, Content};
use crate::naming::{HasName, NameRequiredSeeChangelog, Named};
use crate::problem::Problem;
use crate::service::Idempotency;
use crate::verdict::Verdict;
use crate::webhook;

/// Runs a handler once per `Idempotency-Key`, and replays its response to duplicates.
///
/// Create a layer with [`new`](Self::new), and [name](Self::name) it. Most routes need no other options than
/// [`required`](Self::required) and [`policy`](Self::policy). Clones share the engine and start with the same options.
/// The type parameter only tracks whether the layer has a name, so `IdempotencyLayer` alone means one that has.
///
/// Give each route one layer. On axum, apply it with `route_layer`, so that requests which match no route create no
/// records. The [module documentation](crate) has an example, and explains the
/// [middleware order](crate#middleware-order).
///
/// # Authorization
///
/// **A replay skips the handler, including its extractors and permission checks.** Authorize requests outside this
/// layer, or in both the handler and [`with_async_scope`](Self::with_async_scope). Choose a scope whose members may all
/// see each other's responses. If the users of a tenant have different permissions, scope by user.
///
/// # Keys
///
/// A key has 1 to 255 printable ASCII characters. It is either a quoted string, as the IETF draft specifies, or bare
/// text without commas and quotes. Use [`validate_key`](Self::validate_key) to require a format,
/// [`header`](Self::header) to read another header, and [`admit`](Self::admit) for any other rule.
#[derive(Clone)]
pub struct IdempotencyLayer<N = Named>(pub(crate) Arc<Config>, PhantomData<N>);

fn stateless_type_id<F: 'static>(_: &F) -> Option<TypeId> {
    (size_of::<F>() == 0).then(TypeId::of::<F>)
}

/// # Creating a layer
impl IdempotencyLayer<NameRequiredSeeChangelog> {
    /// Creates a layer whose keys are scoped to a client, so that no client can get another's response.
    ///
    /// `scope` returns the account or tenant, usually from an extension that authentication middleware has inserted. If
    /// it returns `None`, a request with a key fails with 400. On actix-web, it sees only the extensions that
    /// `ActixMiddleware::extension` adds.
    ///
    /// Scopes are stored as text, so hash a token before you use it as one.
    ///
    /// ```
    /// use idem::{Engine, http::IdempotencyLayer};
    ///
    /// #[derive(Clone)]
    /// struct Account(u64);
    ///
    /// let engine = Engine::in_memory();
    /// let layer = IdempotencyLayer::new(&engine, |request| Some(request.extensions.get::<Account>()?.0)).name("api");
    /// ```
    ///
    /// The scope can't be omitted. If your service has none, use [`shared`](Self::shared).
    ///
    /// ```compile_fail,E0061
    /// idem::http::IdempotencyLayer::new(&idem::Engine::in_memory());
    /// ```
    pub fn new<K: IdempotencyKey>(
        engine: &Engine,
        scope: impl Fn(&Parts) -> Option<K> + Send + Sync + 'static,
    ) -> Self {
        let type_id = stateless_type_id(&scope);
        let apply = Scope::Sync(Box::new(move |parts, operation| operation.scope(&scope(parts))));
        Self::with_scope(engine, Some(Arc::new((apply, type_id))))
    }

    /// Creates a layer that finds the scope asynchronously, for example with an axum extractor.
    ///
    /// `scope` receives a copy of the request head before the body is read. It runs for every request that the layer
    /// protects, including duplicates. Its `Err` is sent to the client and is not stored.
    ///
    /// **The handler must always authenticate too.** Requests without a key skip `scope`. So do those with another
    /// [method](Self::methods), such as `GET`, even if the key is [required](Self::required).
    ///
    /// ```
    /// use axum::{extract::FromRequestParts, response::IntoResponse};
    /// use idem::{Engine, IdempotencyKey, http::IdempotencyLayer};
    ///
    /// fn per_user<User: FromRequestParts<()> + IdempotencyKey + 'static>(engine: &Engine) -> IdempotencyLayer {
    ///     IdempotencyLayer::with_async_scope(engine, |mut request| async move {
    ///         User::from_request_parts(&mut request, &()).await.map_err(IntoResponse::into_response)
    ///     })
    ///     .name("api")
    /// }
    /// ```
    pub fn with_async_scope<K, B, F>(engine: &Engine, scope: impl Fn(Parts) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<K, Response<B>>> + Send + 'static,
        K: IdempotencyKey,
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let type_id = stateless_type_id(&scope);
        let apply = Scope::Async(Box::new(move |parts, operation| {
            let scope = scope(parts.clone());
            Box::pin(async move {
                match scope.await {
                    Ok(scope) => Ok(operation.scope(&scope)),
                    Err(response) => Err(response.map(Body::new).into()),
                }
            })
        }));
        Self::with_scope(engine, Some(Arc::new((apply, type_id))))
    }

    /// Creates a layer for a service that doesn't distinguish clients.
    ///
    /// Anyone who knows a key can get its response, so keys must have at least 16 characters. This minimum does not
    /// apply to a [`webhook`](Self::webhook), or inside a layer that has a scope.
    #[must_use]
    pub fn shared(engine: &Engine) -> Self {
        Self::with_scope(engine, None)
    }
}

/// # Common options
impl<N> IdempotencyLayer<N> {
    /// Sets the operation name, instead of an earlier one. Records are stored under it, so keep it stable, or migrate
    /// to a new one with [`Fallback::renamed`](idem_core::Fallback::renamed).
    ///
    /// Several routes can share a name. A key that is reused on another of them then fails with 422, because the path
    /// differs.
    ///
    /// ```
    /// # use {axum::Router, idem::{Engine, http::IdempotencyLayer}};
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).required();
    /// let app: Router = Router::new().layer(layer.name("api"));
    /// ```
    ///
    /// A layer without a name cannot be applied:
    ///
    /// ```compile_fail,E0277
    /// # use {axum::Router, idem::{Engine, http::IdempotencyLayer}};
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).required();
    /// let app: Router = Router::new().layer(layer);
    /// ```
    ///
    /// **If the layer is deployed without a name, a wrong one makes retries run again.** The entry for 0.2.0 in idem's
    /// changelog says which name keeps its records.
    #[must_use]
    pub fn name(self, name: impl Into<Cow<'static, str>>) -> IdempotencyLayer {
        IdempotencyLayer(self.with(|config| config.name = name.into()).0, PhantomData)
    }

    /// Responds with 400 to requests without a key, even under [`Policy::run_without_key`].
    ///
    /// By default they run unprotected, and are counted with the outcome `without_key`. Under [`Policy::at_most_once`],
    /// the key is required unless the policy also has `run_without_key`. A `PUT` or `DELETE` needs a key only if it is
    /// listed in [`methods`](Self::methods).
    #[must_use]
    pub fn required(self) -> Self {
        self.with(|config| config.is_required = true)
    }

    /// Sets the lease, the retention, the response size limit and the handling of conflicts and crashes.
    ///
    /// The default is the policy of the enclosing layer or the engine. Start from [`Policy::inherit`] to change only
    /// some of its settings.
    ///
    /// A later call is [added](Policy::inherit_from) to the earlier ones, also on a clone. To relax a clone, set the
    /// weaker value explicitly, as with `on_crash(OnCrash::Rerun)`.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use idem::{Engine, OnConflict, Policy, http::IdempotencyLayer};
    ///
    /// // A duplicate waits for the response to the original request, instead of getting 409 at once.
    /// let policy = Policy::inherit().on_conflict(OnConflict::Wait(Duration::from_secs(5)));
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).name("api").policy(policy);
    /// ```
    ///
    /// Under every crash policy, the record of a crashed request or an unknown outcome lasts for at least seven days,
    /// even if the retention is shorter.
    ///
    /// # Responses that contain secrets
    ///
    /// For a route that returns a token, set [`Policy::discard_result`]. No part of the response is then stored. A
    /// duplicate does not run, and gets the 409 problem [`result_not_kept`](Problem#result_not_kept), or an empty 200
    /// from a [`webhook`](Self::webhook).
    #[must_use]
    pub fn policy(self, policy: Policy) -> Self {
        self.with_storage(|storage| storage.policy = combine(storage.policy, Some(policy)))
    }

    /// Changes the defaults to suit a webhook receiver. Other options still apply, before or after this one.
    ///
    /// - The key is the `webhook-id` or `svix-id` header, and is required. For other senders, set
    ///   [`header`](Self::header).
    /// - Each path and query is a separate endpoint, which handles a message once.
    /// - The body is not compared, because senders change timestamps between deliveries. As with
    ///   [`compare_nothing`](Self::compare_nothing), a large one is streamed.
    /// - Every retryable [`Problem`], such as a conflict, has status 503 and `Retry-After`, because some senders take a
    ///   4xx as final. That includes a problem that the handler returns, unless the handler replaces its status.
    /// - The retention is 30 days, or the engine's if that is longer.
    /// - If a message was handled but its response was erased, discarded or could not be stored, a duplicate gets an
    ///   empty 200 instead of [`result_not_kept`](Problem#result_not_kept), so that the sender stops retrying.
    ///
    /// ```
    /// use idem::{Engine, http::IdempotencyLayer};
    ///
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).name("webhooks.billing").webhook();
    /// ```
    ///
    /// The ID must identify one event, and not an object that has several. If it is only in the body, parse it in the
    /// handler and pass it to an annotated function instead.
    ///
    /// # Outages
    ///
    /// While the store is down, deliveries get 503, which loses them if the sender does not redeliver. If that is worse
    /// than handling an event twice, set [`OnOutage::RunUnprotected`](idem_core::OnOutage::RunUnprotected) in the
    /// [`policy`](Self::policy).
    ///
    /// # Endpoints
    ///
    /// The endpoint is part of the stored key. If you add this preset to a deployed layer or change the URL,
    /// redeliveries of earlier messages therefore run again. The host is ignored, so if it selects the endpoint, make
    /// it the scope.
    ///
    /// To handle a message again, forget the key that [`webhook_key`](crate::webhook_key) returns, or pass its ID to
    /// `idem forget`.
    ///
    /// # Signatures
    ///
    /// Verify the sender's signature outside the layer. A signature usually does not cover the URL, so reject
    /// unexpected queries there too. Otherwise anyone who has captured a delivery can run it again by adding a query.
    #[must_use]
    pub fn webhook(self) -> Self {
        let preset = webhook::policy(&self.0.engine);
        let layer = self.with_storage(|storage| storage.policy = combine(Some(preset), storage.policy));
        layer.with(|config| config.is_webhook = true)
    }
}

/// # Accepting requests
impl<N> IdempotencyLayer<N> {
    /// Sets the header that carries the key. The default is `Idempotency-Key`.
    #[must_use]
    pub fn header(self, header: HeaderName) -> Self {
        self.with(|config| config.header = Some(header))
    }

    /// Sets the methods to protect, instead of the default or an earlier list. Other requests pass through.
    ///
    /// The default is `POST` and `PATCH`, and a `PUT` or `DELETE` that has the key's [header](Self::header). Without
    /// that header, those two pass through even if the key is [required](Self::required), so list them here to require
    /// it.
    ///
    /// A [`webhook`](Self::webhook) and a layer with [`compare_nothing`](Self::compare_nothing) ignore `PUT` and
    /// `DELETE` by default. They don't compare the method, so a `DELETE` with the key of a `POST` would never run.
    #[must_use]
    pub fn methods(self, methods: impl IntoIterator<Item = Method>) -> Self {
        self.with(|config| config.methods = Some(methods.into_iter().collect()))
    }

    /// Responds with 400 to keys for which `accepts` returns `false`, such as the `undefined` of a faulty JavaScript
    /// client.
    #[must_use]
    pub fn validate_key(self, accepts: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.with(|config| config.key_checks.push(Arc::new(accepts)))
    }

    /// Decides for every request whether it is protected under a key, passes through, or is refused.
    ///
    /// `decide` also receives what the layer would do by itself, according to [`methods`](Self::methods),
    /// [`header`](Self::header), [`required`](Self::required) and [`validate_key`](Self::validate_key). Return that
    /// value to accept the default. If you call this method again, the next function receives the decision of this one.
    /// The scope is evaluated for a request that gets a key. An inner layer also evaluates a synchronous scope for one
    /// that only the outer layer protects, to find out whether the outer layer may store the response.
    ///
    /// ```
    /// use idem::Engine;
    /// use idem::http::{Admission, IdempotencyLayer};
    ///
    /// #[derive(Clone)]
    /// struct Account(u64);
    ///
    /// let engine = Engine::in_memory();
    /// let layer = IdempotencyLayer::new(&engine, |request| Some(request.extensions.get::<Account>()?.0)).name("api");
    /// let layer = layer.admit(|request, default| match request.headers.get("x-legacy-key") {
    ///     _ if request.uri.path() == "/search" => Admission::pass(),
    ///     Some(key) if request.method == "POST" => Admission::key(key),
    ///     _ => default,
    /// });
    /// ```
    ///
    /// An enclosing idempotency layer still protects a request that this one passes through.
    #[must_use]
    pub fn admit(self, decide: impl Fn(&Parts, Admission) -> Admission + Send + Sync + 'static) -> Self {
        self.with(|config| {
            config.admit = Some(match config.admit.take() {
                Some(earlier) => Arc::new(move |parts, default| decide(parts, earlier(parts, default))),
                None => Arc::new(decide),
            });
        })
    }

    /// Sets the size limit, in bytes, for the body of a request with a key. A larger one fails with 413, and the
    /// layer logs a warning at most once a minute. The default is 2 MiB.
    ///
    /// The layer reads the whole body into memory before it calls the handler, so a broken upload has no side effect
    /// if the server reports it. Before 1.13.1, hyper can report a reset HTTP/2 upload that has no `Content-Length` as
    /// complete, and the handler then runs with it.
    ///
    /// An upload fails if no data arrives for five minutes. The size limit is independent of axum's `DefaultBodyLimit`,
    /// so raise both to accept larger bodies.
    ///
    /// The fingerprint is computed on the request's worker thread. At 2 MiB, that takes about 25 ms for typical JSON, and
    /// 450 ms for the slowest form.
    ///
    /// If you don't set a limit, a body above 2 MiB that is [not compared](Self::compare_nothing) is streamed instead
    /// of rejected.
    #[must_use]
    pub fn max_request(self, bytes: usize) -> Self {
        self.with(|config| config.max_request = Some(bytes))
    }
}

/// # Storing and sending responses
impl<N> IdempotencyLayer<N> {
    /// Classifies responses that carry no [`Verdict`] of their own. A gRPC status is passed as its
    /// [HTTP equivalent](crate#grpc).
    ///
    /// ```
    /// use idem::Engine;
    /// use idem::http::{IdempotencyLayer, Verdict};
    ///
    /// // Store server errors too.
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory())
    ///     .name("api")
    ///     .verdict(|status| if status.is_server_error() { Verdict::Keep } else { status.into() });
    /// ```
    ///
    /// Under [`OnCrash::Refuse`](idem_core::OnCrash::Refuse), a 408 or 504 blocks the key even if this function returns
    /// `Release` or `Reject`. Under [`Policy::at_most_once`], so does any 5xx for which it returns `Release`, and
    /// any response that it does not keep after the handler has received an idem error. To allow a retry, put the
    /// verdict in the response's extensions.
    ///
    /// A later function is added to the earlier ones, also on a clone or an inner layer. It prevails where it departs
    /// from the default. Where it returns the default, an earlier verdict still applies if that lets fewer requests
    /// run.
    #[must_use]
    pub fn verdict(self, verdict: fn(StatusCode) -> Verdict) -> Self {
        self.with_storage(|storage| storage.verdicts.push(verdict))
    }

    /// Omits the response headers and trailers for which `omits` returns `true` from records and replays.
    ///
    /// Credentials and hop-by-hop headers are [always omitted](crate::KeptResponse#omitted-headers). The fields that
    /// are needed to read the body are always stored: `Content-Type`, `Content-Encoding`, `grpc-encoding` and
    /// `grpc-status`.
    #[must_use]
    pub fn omit_headers(self, omits: impl Fn(&HeaderName) -> bool + Send + Sync + 'static) -> Self {
        self.with_storage(|storage| storage.omitted.push(Arc::new(omits)))
    }

    /// Stores server-sent events like any other [streaming response](crate#streaming-responses), so that a retry
    /// receives every event without running the handler again. Use it for a finite stream, such as a language
    /// model's response.
    ///
    /// By default, a `text/event-stream` response is not stored, because it may never end. It is dropped when its client
    /// disconnects, duplicates get 500, and the layer logs a warning at most once a minute. With this option:
    ///
    /// - **The stream must end**, so give it a deadline. After a disconnect, the layer reads it for up to five minutes,
    ///   so that work at its end still happens. If it takes longer, fails, or is dropped by `cancel_on_disconnect`,
    ///   duplicates get 500. A panic blocks the key. actix-web notices a disconnect only when it next writes.
    /// - **A stream that ends without an error is stored as complete**, so end it with an error on a deadline or a
    ///   shutdown. If the handler is safe to repeat, use [`StreamFailed`](crate::StreamFailed), so that a retry runs
    ///   again instead of getting 500.
    /// - **A retry gets 409 while the stream runs**, unless the policy waits. It then receives all events at once,
    ///   from the first one on, regardless of `Last-Event-ID`. A client that reconnects by itself must therefore clear
    ///   what it has received, or it shows the first events twice. An error that the stream reports in an event is
    ///   replayed too.
    /// - **A stream beyond [`max_result`](idem_core::Policy::max_result) is not stored.** A connected client still
    ///   receives all of it, but the rest is dropped after a disconnect, and duplicates get 500. The default of 1 MiB
    ///   holds only a few thousand JSON events.
    ///
    /// ```
    /// use idem::http::IdempotencyLayer;
    /// use idem::{Engine, Policy};
    ///
    /// # let engine = Engine::in_memory();
    /// let layer = IdempotencyLayer::shared(&engine)
    ///     .name("chat.answer")
    ///     .store_event_streams()
    ///     .policy(Policy::inherit().max_result(8 * 1024 * 1024));
    /// ```
    #[must_use]
    pub fn store_event_streams(self) -> Self {
        self.with(|config| config.stores_event_streams = true)
    }

    /// Sets the header that marks a replay. The default is `Idempotent-Replayed: true`.
    #[must_use]
    pub fn replay_header(self, name: HeaderName, value: HeaderValue) -> Self {
        self.with(|config| config.replay_header = Some((name, value)))
    }

    /// Renders the layer's own errors in your service's format, instead of as RFC 9457 [problems](Problem).
    ///
    /// ```
    /// use axum::{Json, response::IntoResponse};
    /// use idem::{Engine, http::IdempotencyLayer};
    /// use serde_json::json;
    ///
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).name("api").render_errors(|problem, _request| {
    ///     let error = json!({
    ///         "code": problem.code(),
    ///         "message": problem.title(),
    ///         "retryable": problem.is_retryable(),
    ///     });
    ///     (problem.status(), Json(error)).into_response()
    /// });
    /// ```
    ///
    /// The layer adds `Retry-After` and `Cache-Control` if they are missing. gRPC clients need a `grpc-status` header,
    /// so they get the default rendering if the response has none. Responses from the handler are not passed to
    /// `render`.
    #[must_use]
    pub fn render_errors<B>(self, render: impl Fn(Problem, &Parts) -> Response<B> + Send + Sync + 'static) -> Self
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        self.with(|config| config.render = Some(Arc::new(move |problem, parts| render(problem, parts).map(Body::new))))
    }
}

/// # Comparing requests
impl<N> IdempotencyLayer<N> {
    /// Adds request headers to the [comparison](crate#comparing-requests), so that a duplicate with other values fails
    /// with 422.
    ///
    /// Values are compared byte for byte, except that `Host` ignores letter case and matches HTTP/2's `:authority`.
    #[must_use]
    pub fn compare_headers(self, names: impl IntoIterator<Item = HeaderName>) -> Self {
        self.with_comparison(|Comparison { headers, .. }| {
            headers.extend(names);
            headers.sort_by(|a, b| a.as_str().cmp(b.as_str()));
            headers.dedup();
        })
    }

    /// Compares the value that `select` derives from the request head and body, instead of the query, content headers
    /// and body.
    ///
    /// Use this if legitimate retries differ from the original request. The method and the path still have to match.
    /// Values are compared by their [`Fingerprint`]. If `select` returns `None`, for example for a malformed body, the
    /// [default comparison](crate#comparing-requests) applies. This replaces
    /// [`compare_nothing`](Self::compare_nothing).
    ///
    /// Don't select a `serde_json::Value`. It rounds numbers beyond 64 bits, so two different large amounts can match.
    ///
    /// # JSON-RPC and gRPC
    ///
    /// These functions ignore the `id` of a JSON-RPC call, and the order of a protobuf map. The first needs the
    /// `raw_value` feature of `serde_json`, and the second needs prost.
    ///
    /// ```
    #[doc = include_str!("../recipes/comparison.rs")]
    /// ```
    ///
    /// JSON-RPC errors have status 200 and are therefore stored, so give the transient ones a [`Verdict`]. If clients
    /// check that a response has the `id` of their retry, annotate the method instead of using the layer.
    #[must_use]
    pub fn compare_with<T: Serialize>(
        self,
        select: impl Fn(&Parts, &[u8]) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        let content = Content::Selected(Arc::new(move |parts, body| select(parts, body).as_ref().map(Fingerprint::of)));
        self.with_comparison(|comparison| comparison.content = content)
    }

    /// Treats all requests with the same operation name, scope and key as duplicates, even if their paths differ.
    ///
    /// **Give each route a [name](Self::name) of its own**, or a key that is reused on another route gets the first
    /// route's response.
    ///
    /// Only [`compare_headers`](Self::compare_headers) still applies. This replaces
    /// [`compare_with`](Self::compare_with).
    ///
    /// Unless you set [`max_request`](Self::max_request), a body larger than 2 MiB is streamed to the handler. If that
    /// upload breaks or stalls for five minutes, the handler has already seen part of it, and runs again for the retry.
    /// It should therefore commit only after the last byte.
    #[must_use]
    pub fn compare_nothing(self) -> Self {
        self.with_comparison(|comparison| comparison.content = Content::Nothing)
    }
}

/// # Running the handler
impl<N> IdempotencyLayer<N> {
    /// Cancels the handler when the client disconnects or an outer timeout expires, as happens without the layer.
    ///
    /// This counts as a crash: duplicates get 409 until the lease expires, and then [`Policy::on_crash`] applies. By
    /// default the handler finishes in a background task and its response is stored.
    #[must_use]
    pub fn cancel_on_disconnect(self) -> Self {
        self.with(|config| config.cancels_on_disconnect = true)
    }

    /// Gives the handler a clone of a task-local that is set outside the layer, so that it still has it after a
    /// disconnect.
    ///
    /// A handler that [outlives its client](crate#timeouts-and-disconnects) moves to another task, and loses the
    /// task-locals that are not named here. If it then panics for any reason, its outcome is recorded as unknown.
    ///
    /// ```
    /// use idem::{Engine, http::IdempotencyLayer};
    ///
    /// tokio::task_local!(static REQUEST_ID: String);
    ///
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).name("api").task_local(&REQUEST_ID);
    /// ```
    #[must_use]
    pub fn task_local<T: Clone + Send + 'static>(self, local: &'static LocalKey<T>) -> Self {
        self.with(|config| config.task_locals.push(Arc::new(local)))
    }

    /// Lets the annotated functions that the handler calls use the [engine](Engine::current) that they would use
    /// without the layer, so that they share their records with other callers, such as a job.
    ///
    /// You need this option or [`override_current_engine`](Self::override_current_engine) only if another engine than
    /// the layer's is installed or current. Without either, such a function fails with
    /// [`Config`](idem_core::ErrorKind::Config) before it runs, unless its attribute has `engine = …`. If you call
    /// both, the later one applies.
    #[must_use]
    pub fn keep_current_engine(self) -> Self {
        self.with(|config| config.engine_choice = Some(EngineChoice::Current))
    }

    /// Lets the annotated functions that the handler calls use the layer's engine, even if another is installed or
    /// current. Use it if each tenant has a layer with an engine of its own.
    ///
    /// **A function that is also called from elsewhere can then run once on each engine.** That includes a task that
    /// the handler spawns, and a request whose [method](Self::methods) the layer ignores. To avoid that, use
    /// [`keep_current_engine`](Self::keep_current_engine).
    #[must_use]
    pub fn override_current_engine(self) -> Self {
        self.with(|config| config.engine_choice = Some(EngineChoice::Layer))
    }
}

/// # Other routers
impl<N> IdempotencyLayer<N> {
    /// Supplies the original URI, for routers other than axum 0.8 and actix-web.
    ///
    /// `find` returns the matched route and the URI with any prefix that a nested router has stripped. Only the URI
    /// affects a record, so the route can be `None`.
    ///
    /// With this option, the layer also accepts a record that was fingerprinted without that prefix, as the layer may
    /// have stored one before you set the option. Don't use one [`name`](Self::name) for both `/a` and a nested `/b/a`,
    /// or a request for `/b/a` can get the response to `/a`.
    ///
    /// # axum 0.7
    ///
    /// **With axum 0.7, set this option.** Otherwise the layer sees only the stripped path, and cannot distinguish
    /// nested routers.
    ///
    /// ```
    /// # use axum07 as axum;
    /// use axum::extract::OriginalUri;
    /// use idem::{Engine, http::IdempotencyLayer};
    ///
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory())
    ///     .name("api")
    ///     .route(|request| (None, request.extensions.get().map(|OriginalUri(uri)| uri)));
    /// ```
    ///
    /// While you roll this option out, a process without it responds with 422 to a duplicate whose record has the
    /// prefix. After you upgrade to axum 0.8, keep the option until the records from before you added it have expired.
    #[must_use]
    pub fn route(self, find: impl Fn(&Parts) -> (Option<&str>, Option<&Uri>) + Send + Sync + 'static) -> Self {
        self.with(|config| config.route = Some(Arc::new(find)))
    }
}

impl IdempotencyLayer<NameRequiredSeeChangelog> {
    fn with_scope(engine: &Engine, scope: Option<Arc<(Scope, Option<TypeId>)>>) -> Self {
        let config = Config {
            engine: engine.clone(),
            scope,
            name: Cow::Borrowed(""),
            header: None,
            methods: None,
            is_required: false,
            key_checks: Vec::new(),
            admit: None,
            is_webhook: false,
            is_actix: false,
            max_request: None,
            warnings: Arc::new(Warnings {
                overrides: [const { Once::new() }; 4],
                hung: Throttle::default(),
                unread_failure: Throttle::default(),
                large_request: Throttle::default(),
                event_stream: Throttle::default(),
            }),
            policy: engine.policy(),
            storage: None,
            comparison: None,
            render: None,
            route: None,
            replay_header: None,
            task_locals: Vec::new(),
            cancels_on_disconnect: false,
            engine_choice: None,
            stores_event_streams: false,
        };
        Self(Arc::new(config), PhantomData)
    }
}

impl<N> IdempotencyLayer<N> {
    pub(crate) fn with(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    fn with_storage(self, change: impl FnOnce(&mut Storage)) -> Self {
        self.with(|config| {
            change(Arc::make_mut(config.storage.get_or_insert_default()));
            config.resolve_policy();
        })
    }

    fn with_comparison(self, change: impl FnOnce(&mut Comparison)) -> Self {
        self.with(|config| change(Arc::make_mut(config.comparison.get_or_insert_default())))
    }
}

impl<S, N: HasName> Layer<S> for IdempotencyLayer<N> {
    type Service = Idempotency<S>;

    fn layer(&self, inner: S) -> Idempotency<S> {
        Idempotency { inner, config: Arc::clone(&self.0) }
    }
}

impl<N> fmt::Debug for IdempotencyLayer<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
