//! Compares the parts of a stored scope or key with the values that the caller passed.

use idem::Identity;
use idem::call::Key;

/// The number of hexadecimal digits in the digest of a webhook's endpoint.
const ENDPOINT_DIGITS: usize = 32;

/// Returns whether `scope` is `wanted`. For a nested HTTP layer, this compares the outermost scope.
pub(crate) fn is_scope(scope: &[String], wanted: &[String]) -> bool {
    let outermost = layers(scope).next();
    scope == wanted || outermost.is_some_and(|text| Key::of(wanted).is_ok_and(|wanted| text == wanted.as_str()))
}

/// Returns whether `scope` starts with the parts in `wanted`. The scope of a nested HTTP layer continues the scopes of
/// the layers around it.
pub(crate) fn is_within(scope: &[String], wanted: &[String]) -> bool {
    let mut joined = Vec::new();
    for layer in layers(scope).map_while(decode) {
        // An inner layer may repeat the outer scope, as `(tenant, user)` does inside `tenant`.
        if layer.starts_with(&joined) && layer.starts_with(wanted) {
            return true;
        }
        joined.extend(layer);
    }
    joined.starts_with(wanted) || scope.starts_with(wanted)
}

/// Returns whether `key` is what the HTTP layer's webhook preset stores for the message `id`.
pub(crate) fn is_webhook(key: &[String], id: &[String]) -> bool {
    let ([key], [id]) = (key, id) else { return false };
    let Some((stored_id, digest)) = key.rsplit_once('@') else { return false };
    stored_id == id && digest.len() == ENDPOINT_DIGITS && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the escaped scopes of a nested HTTP layer and the layers around it, outermost first. Layers without a scope
/// are left out.
fn layers(scope: &[String]) -> impl Iterator<Item = &str> {
    let layers = match scope {
        [marker, layers @ ..] if marker == "nested" => layers,
        _ => &[],
    };
    layers.iter().map(String::as_str).filter(|layer| !layer.is_empty())
}

/// Splits the escaped scope of a layer into its parts. It is escaped like a key.
fn decode(layer: &str) -> Option<Vec<String>> {
    Identity::from_text(&format!("layer::{layer}"))?.key_parts()
}
