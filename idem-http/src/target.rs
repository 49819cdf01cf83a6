//! Where a request's record may be, and the fingerprints that it may have.

use std::borrow::Cow;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Uri;
use http::request::Parts;
use idem_core::macros::Alias;
use idem_core::{Call, ErrorKind, Fingerprint, Key, Operation, Policy};

use crate::config::Config;
use crate::fingerprint::former;
use crate::problem::Problem;
use crate::request::Routing;
use crate::unread::Peek;

type LazyFingerprint = Arc<dyn Fn() -> BoxFuture<'static, Option<Fingerprint>> + Send + Sync>;

/// The locations of a record. New keys are claimed with the name and the scope of `operation`.
pub(crate) struct Address {
    pub(crate) operation: Operation,
    pub(crate) key: String,
    /// Other names, and whether other routes may use each one.
    pub(crate) names: Vec<(Cow<'static, str>, bool)>,
    pub(crate) scopes: Vec<Option<Key>>,
}

impl Address {
    fn call(&self, policy: Policy) -> Call {
        let mut call = self.operation.clone().policy(policy).key(&self.key);
        for scope in &self.scopes {
            call = call.alias(Alias::default().scope(scope.as_ref()));
        }
        for (name, is_shared) in &self.names {
            let alias = || if *is_shared { Alias::default().shared() } else { Alias::default() }.name(name.clone());
            call = call.alias(alias());
            for scope in &self.scopes {
                call = call.alias(alias().scope(scope.as_ref()));
            }
        }
        call
    }
}

/// A request's body, as its fingerprints get it.
#[derive(Clone)]
pub(crate) enum Payload {
    Buffered(Bytes),
    Unread(Peek),
}

impl Payload {
    /// Returns the body if it is compared.
    fn compared(&self) -> &[u8] {
        if let Self::Buffered(data) = self { data } else { &[] }
    }

    async fn read(self) -> Option<Bytes> {
        match self {
            Self::Buffered(data) => Some(data),
            Self::Unread(peek) => peek.read().await,
        }
    }
}

/// Everything needed to claim a request's key.
pub(crate) struct Target {
    address: Address,
    digest: blake3::Hash,
    earlier: Vec<LazyFingerprint>,
    body: Payload,
}

impl Target {
    pub(crate) fn new(address: Address, config: &Config, parts: &Parts, body: &Payload) -> Result<Self, Problem> {
        let (uri, others) = Routing::of(config, parts).uris();
        let digest = config.comparison().digest(parts, uri, body.compared()).map_err(|error| {
            tracing::error!(%error, "the value returned by `compare_with` could not be serialized");
            ErrorKind::Config
        })?;
        // A digest is text and the former fingerprint is a map, so a new record never matches the former one.
        let former = |uri: &Uri| -> LazyFingerprint {
            let (fingerprint, body) = (former::lazy(parts, uri.clone()), body.clone());
            Arc::new(move || {
                let (fingerprint, body) = (fingerprint.clone(), body.clone());
                Box::pin(async move { fingerprint(&body.read().await?) })
            })
        };
        let mut earlier = vec![former(uri)];
        for uri in others {
            earlier.push(former(uri));
            let comparison = config.comparison().into_owned();
            let (parts, uri, body) = (parts.clone(), uri.clone(), body.clone());
            earlier.push(Arc::new(move || {
                let digest = comparison.digest(&parts, &uri, body.compared()).ok();
                Box::pin(ready(digest.and_then(|digest| Fingerprint::of(digest.to_hex().as_str()).ok())))
            }));
        }
        Ok(Self { address, digest, earlier, body: body.clone() })
    }

    /// Whether the handler has had an error in place of the rest of the body.
    pub(crate) fn has_broken_upload(&self) -> bool {
        matches!(&self.body, Payload::Unread(peek) if peek.has_failed())
    }

    pub(crate) fn call(&self, policy: Policy) -> Call {
        let call = self.address.call(policy).fingerprint(self.digest.to_hex().as_str());
        self.earlier.iter().cloned().fold(call, Call::or_async_fingerprint)
    }
}
