//! The result that an operator supplies, from options or from a line of a batch.

use http::header::{CONTENT_ENCODING, CONTENT_TYPE, LOCATION};
use http::{HeaderName, HeaderValue, Response};
use idem::Codec;
use idem::http::{Body, KeptResponse};
use idem::store::record::{Ending, Kept};
use serde_json::value::RawValue;

use crate::error::{Error, Exit};

/// Far more headers than a client accepts, and far fewer than a `HeaderMap` can hold without a panic.
pub(crate) const MAX_HEADERS: usize = 1000;

pub(crate) struct Outcome {
    pub(crate) ending: Ending,
    pub(crate) value: Value,
    /// The value as the store will hold it.
    pub(crate) kept: Kept,
}

pub(crate) enum Value {
    Json(Box<RawValue>),
    Http(Box<KeptResponse>),
}

impl Outcome {
    pub(crate) fn json(ending: Ending, value: Box<RawValue>) -> Result<Self, Error> {
        let kept = Kept::encode(&value, Codec::Json).map_err(|error| Error::usage("invalid result", error))?;
        Ok(Self { ending, value: Value::Json(value), kept })
    }

    /// Builds a response. `body` is told whether the headers call for JSON.
    pub(crate) fn http(
        status: u16,
        header_lines: &[String],
        body: Option<impl FnOnce(bool) -> Result<Vec<u8>, Error>>,
    ) -> Result<Self, Error> {
        if !(200..600).contains(&status) {
            return Err(Exit::Usage.because("the HTTP status must be between 200 and 599"));
        }
        if header_lines.len() > MAX_HEADERS {
            return Err(Exit::Usage.because(format!("a response can have at most {MAX_HEADERS} headers")));
        }
        let mut response = Response::builder().status(status).body(Vec::new())?;
        let headers = response.headers_mut();
        for line in header_lines {
            let (name, value) = header(line)?;
            if [CONTENT_TYPE, LOCATION].contains(&name) && headers.get(&name).is_some_and(|first| *first != value) {
                return Err(Exit::Usage.because(format!("--header: {name} appears twice with different values")));
            }
            headers.append(name, value);
        }
        if let Some(body) = body {
            if matches!(status, 204 | 205 | 304) {
                return Err(Exit::Usage.because(format!("--body: a {status} response cannot have a body")));
            }
            let content_type = headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
            let content_type = String::from_utf8_lossy(content_type.as_bytes()).to_lowercase();
            let media_type = content_type.split(';').next().unwrap_or_default().trim();
            let is_json = media_type.ends_with("/json") || media_type.ends_with("+json");
            *response.body_mut() = body(is_json && !headers.contains_key(CONTENT_ENCODING))?;
        }
        let response = KeptResponse::from(response);
        let kept = Kept::encode(&response, Codec::Bytes)?;
        Ok(Self { ending: Ending::Completed, value: Value::Http(response.into()), kept })
    }
}

fn header(line: &str) -> Result<(HeaderName, HeaderValue), Error> {
    let (name, value) =
        line.split_once(':').ok_or_else(|| Exit::Usage.because("--header: expected \"name: value\""))?;
    let name: HeaderName = name.trim().parse().map_err(|error| Error::usage("--header", error))?;
    // Unlike a conversion from text, this accepts characters outside ASCII, as a handler's response can have them.
    let value = HeaderValue::from_bytes(value.trim().as_bytes()).map_err(|error| Error::usage("--header", error))?;
    // A round trip shows whether the layer would drop this header.
    let probe = KeptResponse::from(Response::builder().header(&name, &value).body("")?);
    let stored: KeptResponse = Kept::encode(&probe, Codec::Bytes)?.decode()?;
    if !Response::<Body>::from(stored).headers().contains_key(&name) {
        return Err(Exit::Usage.because(format!("--header: idem never stores {name}")));
    }
    Ok((name, value))
}
