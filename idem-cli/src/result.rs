//! Decodes a stored result for display.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use idem::Codec;
use idem::http::{Body, KeptResponse};
use idem::store::record::Kept;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::text;

#[derive(Serialize)]
#[serde(tag = "format", rename_all = "lowercase")]
pub(crate) enum StoredResult {
    Json {
        value: Box<RawValue>,
    },
    /// `text` resembles JSON, which cannot represent every MessagePack value.
    MessagePack {
        text: String,
        base64: String,
    },
    Http {
        status: u16,
        headers: Vec<[String; 2]>,
        body: Content,
        trailers: Vec<[String; 2]>,
    },
    /// A payload that is damaged or has an unknown format.
    Bytes {
        base64: String,
    },
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Content {
    Text(String),
    Base64(String),
}

impl StoredResult {
    pub(crate) async fn decode(kept: &Kept) -> Self {
        Self::try_decode(kept).await.unwrap_or_else(|| Self::Bytes { base64: BASE64_STANDARD.encode(&kept.payload) })
    }

    /// Returns the start of the result on one line, escaped for a terminal.
    pub(crate) fn preview(&self) -> String {
        let short = |text: &str| text::escape(&text::shorten(text.chars()));
        match self {
            Self::Json { value } => text::escape_json(&text::shorten(text::compact_json(value.get()))),
            Self::Http { status, headers, body: Content::Text(body) | Content::Base64(body), .. } => {
                let headers: Vec<_> = headers.iter().map(|header| header.join(": ")).collect();
                let label = if matches!(self, Self::Http { body: Content::Base64(_), .. }) { "base64 " } else { "" };
                format!("HTTP {status} [{}] {label}{}", short(&headers.join(", ")), short(body)).trim_end().to_owned()
            }
            _ => short(&self.to_string()),
        }
    }

    async fn try_decode(kept: &Kept) -> Option<Self> {
        let Kept { codec, payload, .. } = kept.clone().decompressed().ok()?;
        Some(match codec? {
            Codec::Json => Self::Json { value: serde_json::from_slice(&payload).ok()? },
            Codec::MessagePack => Self::MessagePack {
                text: rmpv::decode::read_value(&mut &payload[..]).ok()?.to_string(),
                base64: BASE64_STANDARD.encode(&payload),
            },
            _ => {
                let (parts, body) = Response::<Body>::from(kept.decode::<KeptResponse>().ok()?).into_parts();
                let body = body.collect().await.ok()?;
                let trailers = body.trailers().map_or_default(pairs);
                let body = match String::from_utf8(body.to_bytes().into()) {
                    Ok(text) => Content::Text(text),
                    Err(binary) => Content::Base64(BASE64_STANDARD.encode(binary.as_bytes())),
                };
                Self::Http { status: parts.status.as_u16(), headers: pairs(&parts.headers), body, trailers }
            }
        })
    }
}

fn pairs(headers: &HeaderMap) -> Vec<[String; 2]> {
    headers.iter().map(|(name, value)| [name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()]).collect()
}

impl fmt::Display for StoredResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let write_headers = |f: &mut fmt::Formatter<'_>, headers: &[[String; 2]]| {
            headers.iter().try_for_each(|[name, value]| write!(f, "\n{name}: {}", text::escape(value)))
        };
        match self {
            Self::Json { value } => f.write_str(&text::escape_json(value.get())),
            Self::MessagePack { text, .. } => f.write_str(&text::escape(text)),
            Self::Bytes { base64 } => write!(f, "Undecodable payload (base64): {base64}"),
            Self::Http { status, headers, body, trailers } => {
                write!(f, "HTTP {status}")?;
                write_headers(f, headers)?;
                match body {
                    Content::Text(body) => write!(f, "\n\n{}", text::escape_lines(body))?,
                    Content::Base64(body) => write!(f, "\n\nBinary body (base64): {body}")?,
                }
                write_headers(f, trailers)
            }
        }
    }
}
