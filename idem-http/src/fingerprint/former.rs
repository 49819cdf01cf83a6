//! The former format of a request's fingerprint. It is lossy, so it is only used to recognize existing records.

use http::request::Parts;
use http::{HeaderValue, Method, Uri, header};
use idem_core::Fingerprint;
use serde::{Serialize, Serializer};
use serde_json::Value;

const MAX_JSON: usize = 64 << 10;

pub(crate) fn fingerprint(parts: &Parts, uri: &Uri, body: &[u8]) -> Option<Fingerprint> {
    Fingerprint::of(&Compared::new(&parts.method, uri, parts.headers.get(header::CONTENT_TYPE), body)).ok()
}

#[derive(Serialize)]
struct Compared<'a> {
    method: &'a str,
    path: &'a str,
    query: Option<&'a str>,
    media_type: Option<String>,
    payload: Payload<'a>,
}

enum Payload<'a> {
    Json(Value),
    Bytes(&'a [u8]),
    Form { body: &'a [u8], boundary: &'a str },
}

impl<'a> Compared<'a> {
    fn new(method: &'a Method, uri: &'a Uri, content_type: Option<&'a HeaderValue>, body: &'a [u8]) -> Self {
        let content_type = content_type.and_then(|value| value.to_str().ok());
        let media_type = content_type.map(|value| value.split(';').next().unwrap_or(value).trim().to_ascii_lowercase());
        let payload = match (media_type.as_deref(), content_type) {
            (Some("multipart/form-data"), Some(value)) => {
                let boundary = value.split_once("boundary=").map_or("", |(_, rest)| rest);
                let boundary = boundary.split(';').next().unwrap_or(boundary).trim().trim_matches('"');
                if boundary.is_empty() { Payload::Bytes(body) } else { Payload::Form { body, boundary } }
            }
            (Some(json), _) if body.len() <= MAX_JSON && (json.ends_with("/json") || json.ends_with("+json")) => {
                idem_core::macros::json_value(body).map_or(Payload::Bytes(body), Payload::Json)
            }
            _ => Payload::Bytes(body),
        };
        Self { method: method.as_str(), path: uri.path(), query: uri.query(), media_type, payload }
    }
}

impl Serialize for Payload<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Json(value) => value.serialize(serializer),
            Self::Bytes(bytes) => serializer.serialize_bytes(bytes),
            Self::Form { body, boundary } => {
                let mut start = 0;
                let ends = memchr::memmem::find_iter(body, boundary).chain([body.len()]);
                serializer.collect_seq(ends.map(|end| {
                    let field = Self::Bytes(&body[start..end]);
                    start = end + boundary.len();
                    field
                }))
            }
        }
    }
}
