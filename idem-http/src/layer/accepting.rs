//! The options that decide which requests the layer protects or refuses.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderName, Method};

use super::IdempotencyLayer;
use crate::admission::Admission;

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
    /// `DELETE` by default. They don't compare the method, so a `DELETE` with the key of a `POST` would never run. A
    /// webhook without a [`header`](Self::header) of your own does protect a `PUT` that has `webhook-id` or `svix-id`.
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
