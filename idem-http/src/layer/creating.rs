//! The layer's constructors, which choose its scope.

use std::any::TypeId;
use std::borrow::Cow;
use std::marker::PhantomData;
use std::sync::{Arc, Once};

use bytes::Bytes;
use http::Response;
use http::request::Parts;
use http_body::Body as HttpBody;
use idem_core::macros::Throttle;
use idem_core::{Engine, IdempotencyKey};

use super::IdempotencyLayer;
use crate::body::{Body, BoxError};
use crate::config::{Config, Scope, Warnings};
use crate::naming::NameRequired;

/// # Creating a layer
impl IdempotencyLayer<NameRequired> {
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

fn stateless_type_id<F: 'static>(_: &F) -> Option<TypeId> {
    (size_of::<F>() == 0).then(TypeId::of::<F>)
}
