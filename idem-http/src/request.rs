//! What a router knows about a request, and the operation names that follow from it.

use std::borrow::Cow;

use ::axum::extract::{MatchedPath, OriginalUri};
use http::Uri;
use http::request::Parts;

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
    /// Whether only the user's function knows the route.
    is_supplied: bool,
    supplied_uri: Option<&'a Uri>,
}

impl<'a> Routing<'a> {
    pub(crate) fn of(config: &'a Config, parts: &'a Parts) -> Self {
        let (supplied, supplied_uri) = config.route.as_ref().map_or((None, None), |route| route(parts));
        let matched = parts.extensions.get().map(MatchedPath::as_str);
        let matched = matched.or_else(|| parts.extensions.get().map(|Pattern(pattern)| pattern.as_str()));
        let route = supplied.or(matched);
        Self { config, parts, route, is_supplied: route != matched, supplied_uri }
    }

    /// Returns the operation name for new keys. It is never the path itself, because the engine retains every name.
    pub(crate) fn name(&self) -> Cow<'static, str> {
        // Released versions look under one name only, and the feature selects it.
        let knows_router = cfg!(feature = "axum") || self.config.route.is_some() || self.config.is_actix;
        let uses_route = knows_router && !self.config.overlaps;
        match (&self.config.name, self.route) {
            (Some(name), _) => name.clone(),
            (None, Some(route)) if uses_route => self.name_of(route).into(),
            (None, _) => UNROUTED.into(),
        }
    }

    /// Returns the other names that another build or mounting gives this request, and whether other routes may use each one.
    pub(crate) fn aliases(&self, name: &str) -> Vec<(Cow<'static, str>, bool)> {
        let (None, Some(route)) = (&self.config.name, self.route) else { return Vec::new() };
        let mut aliases =
            vec![if name == UNROUTED { (self.name_of(route).into(), false) } else { (UNROUTED.into(), true) }];
        // The root of a nested router is `/prefix` with `nest`, but `/prefix/` with `nest_service`. Any route may have been one.
        if route != "/" && (self.parts.uri.path() == "/" || !route.ends_with('/')) {
            let other = route.strip_suffix('/').map_or_else(|| self.name_of(route) + "/", |route| self.name_of(route));
            aliases.push((other.into(), true));
        }
        aliases
    }

    pub(crate) fn warn_if_unrouted(&self) {
        if self.config.name.is_none() && self.route.is_none() {
            self.config.warnings.no_route.call_once(|| {
                tracing::warn!(
                    "an unnamed idempotency layer sees no route, so it uses the operation name `http` and may not \
                     distinguish nested routers; set its `route` (for axum 0.7) or its `name`"
                );
            });
        }
    }

    /// Returns the method and the route, with `*` for each parameter so that renaming one changes nothing.
    fn name_of(&self, route: &str) -> String {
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

    /// Returns the URI for new fingerprints, and the others that an existing one may have been computed from. A layer that didn't
    /// know the router saw the URI without the prefix of a nested router.
    pub(crate) fn uris(&self) -> (&'a Uri, Vec<&'a Uri>) {
        let known = self.known_uri();
        let current = self.supplied_uri.filter(|_| !self.config.overlaps).unwrap_or(known);
        // Under a name that several routes use, the stripped URI can be the full URI of another route.
        let accepts_stripped = self.config.route.is_some() || (self.config.name.is_none() && self.name() != UNROUTED);
        let all = self.supplied_uri.into_iter().chain([known]).chain(accepts_stripped.then_some(&self.parts.uri));
        let mut others: Vec<_> = all.filter(|uri| *uri != current).collect();
        others.dedup();
        (current, others)
    }
}
