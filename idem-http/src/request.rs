//! The URIs of a request, which differ inside a nested router.

use ::axum::extract::OriginalUri;
use http::Uri;
use http::request::Parts;

use crate::config::Config;

impl Config {
    /// Returns the URI that the client sent, as far as the layer can tell.
    pub(crate) fn uri<'a>(&self, parts: &'a Parts) -> &'a Uri {
        self.route.as_ref().and_then(|route| route(parts)).unwrap_or_else(|| known_uri(parts))
    }

    /// Returns the other URIs that an existing fingerprint may have been computed from, before `route` was set.
    ///
    /// Without that option there are none, because `/b/a` stripped to `/a` would match the record of a request for
    /// `/a`.
    pub(crate) fn other_uris<'a>(&self, parts: &'a Parts) -> Vec<&'a Uri> {
        if self.route.is_none() {
            return Vec::new();
        }
        let mut others = vec![known_uri(parts), &parts.uri];
        others.retain(|uri| *uri != self.uri(parts));
        others.dedup();
        others
    }
}

fn known_uri(parts: &Parts) -> &Uri {
    parts.extensions.get().map_or(&parts.uri, |OriginalUri(uri)| uri)
}
