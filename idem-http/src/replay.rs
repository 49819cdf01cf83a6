//! Turns a stored response into the response to a duplicate.

use std::io::Read;

use bytes::{Buf as _, Bytes};
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use futures_util::stream::iter;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, TRAILER, VARY};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body::Frame;
use http_body_util::StreamBody;

use crate::body::{Body, Whole};
use crate::config::Config;
use crate::grpc::Protocol;
use crate::response::{self, KeptResponse, list};

pub(crate) const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");
const CHUNK: u64 = 16 << 10;

fn accepts(request: &Parts, coding: &str) -> bool {
    let listed = |coding: &str| {
        list(&request.headers, ACCEPT_ENCODING).find_map(|item| {
            let (name, weight) = item.split_once(';').unwrap_or((item, ""));
            let weight = weight.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
            name.trim().eq_ignore_ascii_case(coding).then(|| weight.is_none_or(|weight| weight > 0.0))
        })
    };
    listed(coding).or_else(|| listed("*")).unwrap_or(false)
}

/// Returns a decoder if the original request negotiated a coding that this one doesn't accept.
fn decoder(request: &Parts, headers: &HeaderMap, data: &Bytes) -> Option<Box<dyn Read + Send>> {
    list(headers, VARY).find(|name| ACCEPT_ENCODING == *name)?;
    match list(headers, CONTENT_ENCODING).collect::<String>().to_ascii_lowercase().as_str() {
        "gzip" if !accepts(request, "gzip") => Some(Box::new(MultiGzDecoder::new(data.clone().reader()))),
        "deflate" if !accepts(request, "deflate") => Some(Box::new(ZlibDecoder::new(data.clone().reader()))),
        _ => None,
    }
}

pub(crate) fn replay(stored: KeptResponse, request: Option<&Parts>, config: &Config) -> Response<Body> {
    let (mut parts, mut body) = stored.0.into_parts();
    let omits = |name: &HeaderName| config.omits(name);
    // Filter the headers again, because the record may have been stored before one of them was omitted.
    for fields in [&mut parts.headers].into_iter().chain(body.trailers.as_deref_mut()) {
        let omitted: Vec<_> = fields.keys().filter(|name| !response::is_stored(name, omits)).cloned().collect();
        for name in omitted {
            fields.remove(name);
        }
    }
    let (name, value) = config.replay_header.clone().unwrap_or((REPLAYED, HeaderValue::from_static("true")));
    parts.headers.insert(name, value);
    if Protocol::from_headers(&parts.headers).is_none() {
        // On HTTP/1.1, hyper only sends the trailers that this header announces.
        for name in body.trailers.iter().flat_map(|trailers| trailers.keys()) {
            parts.headers.append(TRAILER, name.clone().into());
        }
    }
    let Some(decoder) = request.and_then(|request| decoder(request, &parts.headers, &body.data)) else {
        return Response::from_parts(parts, body.into());
    };
    parts.headers.remove(CONTENT_ENCODING);
    Response::from_parts(parts, decoded(decoder, body))
}

/// Decodes in chunks, because the result can be much larger than the record.
fn decoded(mut decoder: Box<dyn Read + Send>, Whole { mut trailers, .. }: Whole) -> Body {
    Body::new(StreamBody::new(iter(std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        match decoder.by_ref().take(CHUNK).read_to_end(&mut chunk) {
            Ok(0) => trailers.take().map(|trailers| Ok(Frame::trailers(*trailers))),
            read => Some(read.map(|_| Frame::data(Bytes::from(chunk)))),
        }
    }))))
}
