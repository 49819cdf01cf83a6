//! The options that decide whether a duplicate matches the original request.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderName, Uri};
use idem_core::Fingerprint;
use serde::Serialize;

use super::IdempotencyLayer;
use crate::fingerprint::{Comparison, Content};
#[cfg(doc)]
use crate::verdict::Verdict;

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
    #[doc = include_str!("../../recipes/comparison.rs")]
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

    fn with_comparison(self, change: impl FnOnce(&mut Comparison)) -> Self {
        self.with(|config| change(Arc::make_mut(config.comparison.get_or_insert_default())))
    }
}

/// # Other routers
impl<N> IdempotencyLayer<N> {
    /// Supplies the original URI, for routers other than axum and actix-web.
    ///
    /// `find` returns the URI with any prefix that a nested router has stripped.
    ///
    /// With this option, the layer also accepts a record that was fingerprinted without that prefix, as the layer may
    /// have stored one before you set the option. Don't use one [`name`](Self::name) for both `/a` and a nested `/b/a`,
    /// or a request for `/b/a` can get the response to `/a`.
    ///
    /// ```
    /// use idem::{Engine, http::IdempotencyLayer};
    ///
    /// /// Inserted by your router, before it strips a prefix.
    /// #[derive(Clone)]
    /// struct FullUri(http::Uri);
    ///
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory())
    ///     .name("api")
    ///     .route(|request| request.extensions.get().map(|FullUri(uri)| uri));
    /// ```
    ///
    /// While you roll this option out, a process without it responds with 422 to a duplicate whose record has the
    /// prefix. If you move to axum, keep the option until the records from before you added it have expired.
    #[must_use]
    pub fn route(self, find: impl Fn(&Parts) -> Option<&Uri> + Send + Sync + 'static) -> Self {
        self.with(|config| config.route = Some(Arc::new(find)))
    }
}
