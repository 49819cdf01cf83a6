//! What a router knows about a request, and the operation names that follow from it.

use std::borrow::Cow;

use ::axum::extract::{MatchedPath, OriginalUri};
use http::Uri;
use http::request::Parts;
use idem_core::macros::Alias;

use crate::config::Config;

/// The default name without a route.
const UNROUTED: &str = "http";

/// The route that the actix-web middleware has found, in a request's extensions.
#[derive(Clone)]
pub(crate) struct Pattern(pub(crate) String);

/// A request's route and URI, as one layer sees them.
pub(crate) struct Routing<'a> {
    config: &'a Config,
    parts: &'a Parts,
    route: Option<&'a str>,
    /// Whether `route` came from the function given to `IdempotencyLayer::route`, rather than from axum 0.8 or
    /// actix-web.
    is_supplied: bool,
    supplied_uri: Option<&'a Uri>,
}

impl<'a> Routing<'a> {
    pub(crate) fn new(config: &'a Config, parts: &'a Parts) -> Self {
        let (supplied, supplied_uri) = config.route.as_ref().map_or((None, None), |route| route(parts));
        let matched = parts.extensions.get().map(MatchedPath::as_str);
        let matched = matched.or_else(|| parts.extensions.get().map(|Pattern(pattern)| pattern.as_str()));
        let route = supplied.or(matched);
        Self { config, parts, route, is_supplied: route != matched, supplied_uri }
    }

    /// Returns an unnamed layer's name for new keys. It is never the path itself, because the engine retains every
    /// name.
    pub(crate) fn default_name(&self) -> Cow<'static, str> {
        self.route.filter(|_| self.uses_route()).map_or(UNROUTED.into(), |route| self.operation_name(route).into())
    }

    fn uses_route(&self) -> bool {
        // Earlier releases look for a record under one name only, and whether that name is the route depends on the
        // `axum` feature. Follow the same rule, so that their instances find the records that this release writes.
        let knows_router = cfg!(feature = "axum") || self.config.route.is_some() || self.config.is_actix;
        knows_router && !self.config.overlaps && self.config.name.is_none() && self.route.is_some()
    }

    /// Returns the other names under which this request may have been stored, by a build with other features or a layer
    /// that was mounted differently. A name that other routes may also use is marked as shared, so that a record with a
    /// different fingerprint is ignored there instead of causing a mismatch.
    pub(crate) fn aliases(&self) -> Vec<Alias> {
        let (None, Some(route)) = (&self.config.name, self.route) else { return Vec::new() };
        let shared = || Alias::default().shared();
        let mut aliases = vec![if self.uses_route() {
            shared().name(UNROUTED)
        } else {
            Alias::default().name(self.operation_name(route))
        }];
        // The root of a nested router has the route `/prefix` with `nest`, but `/prefix/` with `nest_service`. Any
        // route may have been such a root in an earlier deployment, so also look under the name with the trailing slash
        // added or removed.
        if route != "/" && (self.parts.uri.path() == "/" || !route.ends_with('/')) {
            let other = route
                .strip_suffix('/')
                .map_or_else(|| self.operation_name(route) + "/", |route| self.operation_name(route));
            aliases.push(shared().name(other));
        }
        aliases
    }

    pub(crate) fn warn_unnamed(&self) {
        let operation = &*self.default_name();
        if self.route.is_some() {
            tracing::warn!(
                operation,
                "an idempotency layer has no name, so a change to the router can hide its records; to keep them, pass each \
                 route's current operation name to `name`, or migrate to a new one with `Fallback::renamed`"
            );
        } else {
            tracing::warn!(
                operation,
                "an idempotency layer has no name and sees no route, so a change to the router can hide its records; call \
                 `.name(\"http\")` to keep them, and with axum 0.7 also `route` to distinguish nested routers"
            );
        }
    }

    /// Returns the method and the route, with `*` for each parameter so that renaming one changes nothing.
    fn operation_name(&self, route: &str) -> String {
        let mut name = self.parts.method.as_str().to_owned();
        if self.is_supplied && !route.contains('{') {
            // In axum 0.7, `:id` and `*rest` extend to the end of their segment.
            for segment in route.split_inclusive('/') {
                match segment.split_once([':', '*']) {
                    Some((literal, rest)) => name.extend([literal, if rest.ends_with('/') { "*/" } else { "*" }]),
                    None => name.push_str(segment),
                }
            }
            return name;
        }
        let mut depth = 0;
        for char in route.chars() {
            match char {
                '{' => depth += 1,
                '}' if depth > 0 => {
                    depth -= 1;
                    name.push('*');
                }
                _ if depth > 0 => {}
                char => name.push(char),
            }
        }
        name
    }

    /// Returns the URI that the client sent, as far as the layer can tell.
    pub(crate) fn original_uri(&self) -> &'a Uri {
        self.supplied_uri.unwrap_or_else(|| self.known_uri())
    }

    fn known_uri(&self) -> &'a Uri {
        self.parts.extensions.get().map_or(&self.parts.uri, |OriginalUri(uri)| uri)
    }

    /// Returns the URI for new fingerprints.
    pub(crate) fn uri(&self) -> &'a Uri {
        self.supplied_uri.filter(|_| !self.config.overlaps).unwrap_or_else(|| self.known_uri())
    }

    /// Returns the other URIs that an existing fingerprint may have been computed from. A layer that didn't know the
    /// router saw the URI without the prefix of a nested router.
    pub(crate) fn other_uris(&self) -> Vec<&'a Uri> {
        // Accept the URI without its prefix only if the operation is named after the route, or the user has set
        // `route`. Under a name that several routes use, `/b/a` stripped to `/a` would match the record of a request
        // for `/a`.
        let stripped = (self.config.route.is_some() || self.uses_route()).then_some(&self.parts.uri);
        let all = self.supplied_uri.into_iter().chain([self.known_uri()]).chain(stripped);
        let mut others: Vec<_> = all.filter(|uri| *uri != self.uri()).collect();
        others.dedup();
        others
    }
}
