//! The options that most layers need, and the webhook preset.

use std::borrow::Cow;
use std::marker::PhantomData;

use idem_core::Policy;

use super::IdempotencyLayer;
use crate::config::combine;
#[cfg(doc)]
use crate::problem::Problem;
use crate::webhook;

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
    /// **If the layer is deployed without a name, a wrong one makes retries run again.**
    /// [`NameRequired`](crate::NameRequired#naming-a-deployed-layer) says which name keeps its records.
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
    /// Under every crash policy, the record of a crashed request lasts for at least seven days, even if the retention
    /// is shorter. A blocked key stays blocked until it is resolved.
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
    /// - A `PUT` that has `webhook-id` or `svix-id` is protected too, unless you set `header` or `methods`.
    /// - Each path and query is a separate endpoint, which handles a message once.
    /// - The body is not compared, because senders change timestamps between deliveries. As with
    ///   [`compare_nothing`](Self::compare_nothing), a large one is streamed.
    /// - Every retryable [`Problem`], such as a conflict, has status 503, because some senders take a 4xx as final.
    ///   That includes a problem that the handler returns, unless the handler replaces its status. idem sends no
    ///   `Retry-After` with it, because a sender that prefers that header to its own backoff would use up its retries
    ///   within seconds.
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
