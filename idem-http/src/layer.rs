//! The layer: [`IdempotencyLayer`]. Each submodule has one group of its options.

// Rustdoc lists the groups in this order, and the blank lines keep rustfmt from sorting them.
mod creating;

mod common;

mod accepting;

mod responding;

mod comparing;

mod running;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use tower_layer::Layer;

use crate::config::{Config, Storage};
use crate::naming::{HasName, Named};
use crate::service::Idempotency;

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
