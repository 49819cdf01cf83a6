//! Decides whether two requests with one key are the same request.
//!
//! A request is written in a canonical form, which is hashed. Anything that can't be parsed without loss is compared as
//! bytes. Fingerprints are stored, so the canonical form is frozen. Changing it would require keeping the old form to
//! recognize existing records, as [`former`] does for the lossy one.

mod canonical;
pub(crate) mod former;
mod json;
mod multipart;
mod url;

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderName, Uri, header};
use idem_core::{Fingerprint, FingerprintError};

use self::canonical::Canonical;
use crate::media::MediaType;

/// Headers that determine what the bytes of the body mean. Their values are case-insensitive.
static CONTENT_HEADERS: [HeaderName; 3] =
    [header::CONTENT_ENCODING, header::CONTENT_RANGE, HeaderName::from_static("grpc-encoding")];

type Select = dyn Fn(&Parts, &[u8]) -> Option<Result<Fingerprint, FingerprintError>> + Send + Sync;

/// The parts of a request that a layer compares.
#[derive(Clone, Default)]
pub(crate) struct Comparison {
    pub(crate) content: Content,
    /// Sorted and distinct.
    pub(crate) headers: Vec<HeaderName>,
}

#[derive(Clone, Default)]
pub(crate) enum Content {
    #[default]
    Everything,
    Selected(Arc<Select>),
    Nothing,
}

impl Comparison {
    pub(crate) fn covers_body(&self) -> bool {
        !matches!(self.content, Content::Nothing)
    }

    pub(crate) fn digest(&self, parts: &Parts, uri: &Uri, body: &[u8]) -> Result<blake3::Hash, FingerprintError> {
        let mut out = Canonical::new();
        for name in &self.headers {
            write_header(&mut out, parts, uri, name);
        }
        let selected = match &self.content {
            Content::Everything => None,
            Content::Selected(select) => select(parts, body).transpose()?,
            Content::Nothing => return Ok(out.digest()),
        };
        out.atom(b'M', parts.method.as_str().as_bytes());
        url::write_path(&mut out, uri.path());
        if let Some(selected) = selected {
            out.atom(b'S', selected.as_bytes());
            return Ok(out.digest());
        }
        url::write_form(&mut out, uri.query().unwrap_or_default().as_bytes());
        for name in &CONTENT_HEADERS {
            write_header(&mut out, parts, uri, name);
        }
        let mut types = parts.headers.get_all(header::CONTENT_TYPE).iter();
        let only_type = types.next().filter(|_| types.next().is_none());
        if let Some(media_type) = only_type.and_then(|value| MediaType::parse(value.as_bytes())) {
            write_body(&mut out, &media_type, body);
        } else {
            write_header(&mut out, parts, uri, &header::CONTENT_TYPE);
            out.opaque(body);
        }
        Ok(out.digest())
    }
}

fn write_header(out: &mut Canonical, parts: &Parts, uri: &Uri, name: &HeaderName) {
    if name == header::HOST {
        // HTTP/2 carries the host in the URI.
        let authority = uri.authority().map(|authority| authority.as_str().as_bytes());
        let host = authority.or_else(|| Some(parts.headers.get(name)?.as_bytes()));
        return out.atom(b'A', &host.unwrap_or_default().to_ascii_lowercase());
    }
    for value in parts.headers.get_all(name) {
        out.atom(b'H', name.as_str().as_bytes());
        if CONTENT_HEADERS.contains(name) {
            out.atom(b'V', &value.as_bytes().to_ascii_lowercase());
        } else {
            out.atom(b'V', value.as_bytes());
        }
    }
}

fn write_body(out: &mut Canonical, media_type: &MediaType, body: &[u8]) {
    let essence = &media_type.essence;
    let is_utf8 = media_type.is_encoded_in(&["utf-8", "utf8"]);
    let reads_as_utf8 = is_utf8 || (media_type.is_encoded_in(&["us-ascii", "iso-8859-1"]) && body.is_ascii());
    if reads_as_utf8 && (essence.ends_with("/json") || essence.ends_with("+json")) {
        out.media_type(media_type, Some("charset"));
        if !out.attempt(|out| json::write(out, body)) {
            out.opaque(body);
        }
    } else if essence == "application/x-www-form-urlencoded" {
        out.media_type(media_type, is_utf8.then_some("charset"));
        url::write_form(out, body);
    } else {
        multipart::write_entity(out, media_type, body, 0);
    }
}
