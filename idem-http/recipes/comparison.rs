use std::collections::BTreeMap;

use idem::http::IdempotencyLayer;
use prost::Message;
use serde_json::value::RawValue;

/// Returns the members of a JSON object except `ignored`. They stay text, because `serde_json::Value` rounds large
/// numbers.
fn members_except(body: &[u8], ignored: &str) -> Option<BTreeMap<String, String>> {
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(body).ok()?;
    members.remove(ignored);
    Some(members.into_iter().map(|(name, value)| (name, value.get().to_owned())).collect())
}

/// For JSON-RPC clients that give each retry a new `id`. A replay carries the `id` of the original request.
pub(crate) fn json_rpc(layer: IdempotencyLayer) -> IdempotencyLayer {
    layer.compare_with(|_, body| members_except(body, "id"))
}

/// For a unary gRPC method whose message `M` has map fields, which protobuf encodes in any order.
///
/// Derive `Serialize` for `M` with prost-build's `type_attribute`. Other methods and compressed messages are compared
/// as bytes.
pub(crate) fn grpc<M: Message + Default + serde::Serialize>(
    layer: IdempotencyLayer,
    path: &'static str,
) -> IdempotencyLayer {
    layer.compare_with(move |request, body| match body {
        // The compression flag and the length precede the message.
        [0, _, _, _, _, message @ ..] if request.uri.path() == path => M::decode(message).ok(),
        _ => None,
    })
}
