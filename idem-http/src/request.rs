//! What axum's router knows about a request: its route and its original URI.

use std::borrow::Cow;
use std::sync::Once;

use ::axum::extract::{MatchedPath, OriginalUri};
use http::Uri;
use http::request::Parts;

/// Returns the default operation name: the method and the route, with `*` for each parameter so that renaming one changes nothing.
/// It is never the path itself, because the engine retains every name.
pub(crate) fn operation(parts: &Parts) -> Cow<'static, str> {
    let Some(route) = parts.extensions.get::<MatchedPath>() else { return "http".into() };
    // Existing records are stored under both names, so neither default can change.
    if !cfg!(feature = "axum") {
        static WARNING: Once = Once::new();
        WARNING.call_once(|| {
            tracing::warn!(
                "enabling idem's `axum` feature would rename the operation `http` and hide its records; call \
                 `.name(\"http\")` on the idempotency layer to prevent this"
            );
        });
        return "http".into();
    }
    let mut name = parts.method.as_str().to_owned();
    let mut depth = 0;
    for char in route.as_str().chars() {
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
    name.into()
}

/// Returns the URI that the client sent, including any prefix that a nested router has stripped.
pub(crate) fn uri(parts: &Parts) -> &Uri {
    parts.extensions.get().map_or(&parts.uri, |OriginalUri(uri)| uri)
}
