//! gRPC and gRPC-Web, where a call's status follows its messages and the HTTP status is always 200.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use crate::body::Body;
use crate::config::Config;
use crate::media;
use crate::problem::Problem;
use crate::verdict::Verdict;

pub(crate) const STATUS: &str = "grpc-status";
const PROBLEM: &str = "idempotent-problem";
/// A gRPC frame starts with a byte of flags and four bytes of length.
const FRAME_HEADER: usize = 5;
const MAX_WEB_TRAILERS: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Native,
    /// The trailers are the last frame of the body.
    Web,
    /// Like `Web`, in base64.
    WebText,
}

impl Protocol {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        // Most messages are not gRPC, and take only this lookup.
        if !media::starts_with(headers, Self::Native.content_type()) {
            return None;
        }
        let web = [Self::WebText, Self::Web].into_iter().find(|web| media::starts_with(headers, web.content_type()));
        web.or(Some(Self::Native))
    }

    fn content_type(self) -> &'static str {
        match self {
            Self::Native => "application/grpc",
            Self::Web => "application/grpc-web",
            Self::WebText => "application/grpc-web-text",
        }
    }

    /// Renders a problem as a trailers-only response.
    pub(crate) fn response(self, problem: &Problem) -> Response<Body> {
        let mut response = Response::new(Body::default());
        let headers = response.headers_mut();
        *headers = metadata(problem);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type()));
        headers.insert(STATUS, code(problem).into());
        if let Ok(message) = message(problem).try_into() {
            headers.insert("grpc-message", message);
        }
        response
    }
}

fn code(problem: &Problem) -> u16 {
    match (problem.status().as_u16(), problem.is_retryable()) {
        (409, true) => 10,   // ABORTED
        (_, true) => 14,     // UNAVAILABLE
        (400 | 422, _) => 3, // INVALID_ARGUMENT
        (409, _) => 9,       // FAILED_PRECONDITION
        (413, _) => 8,       // RESOURCE_EXHAUSTED
        _ => 13,             // INTERNAL
    }
}

fn message(problem: &Problem) -> String {
    format!("{}. {}", problem.title(), problem.detail())
}

fn metadata(problem: &Problem) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    metadata.insert(PROBLEM, HeaderValue::from_static(problem.code()));
    let may_have_run = if problem.may_have_run() { "true" } else { "false" };
    metadata.insert("idempotent-may-have-run", HeaderValue::from_static(may_have_run));
    let delay = problem.retry_after().and_then(|after| i64::try_from(after.as_millis()).ok());
    // A negative `grpc-retry-pushback-ms` tells the client not to retry.
    if let Some(pushback) = if problem.is_retryable() { delay } else { Some(-1) } {
        metadata.insert("grpc-retry-pushback-ms", pushback.into());
    }
    metadata
}

#[cfg(feature = "tonic")]
impl From<Problem> for tonic::Status {
    fn from(problem: Problem) -> Self {
        let metadata = tonic::metadata::MetadataMap::from_headers(metadata(&problem));
        Self::with_metadata(i32::from(code(&problem)).into(), message(&problem), metadata)
    }
}

/// Finds the status of a reply as its body streams through, without retaining its messages.
pub(crate) struct StatusReader {
    protocol: Protocol,
    code: Option<u16>,
    is_problem: bool,
    has_message: bool,
    /// An incomplete group of base64 digits.
    digits: Vec<u8>,
    /// The header of the current gRPC-Web frame, followed by its content if it holds the trailers.
    frame: Vec<u8>,
    /// The bytes left in the current gRPC-Web message.
    skip: usize,
}

impl StatusReader {
    /// Returns `None` unless these are the headers of a gRPC reply.
    pub(crate) fn new(headers: &HeaderMap) -> Option<Self> {
        let mut reader = Self {
            protocol: Protocol::from_headers(headers)?,
            code: None,
            is_problem: false,
            has_message: false,
            digits: Vec::new(),
            frame: Vec::new(),
            skip: 0,
        };
        reader.trailers(headers);
        Some(reader)
    }

    pub(crate) fn trailers(&mut self, trailers: &HeaderMap) {
        for (name, value) in trailers {
            self.trailer(name.as_str(), value.to_str().unwrap_or_default());
        }
    }

    fn trailer(&mut self, name: &str, value: &str) {
        self.is_problem |= name.eq_ignore_ascii_case(PROBLEM);
        if name.eq_ignore_ascii_case(STATUS) {
            self.code = value.trim().parse().ok();
        }
    }

    pub(crate) fn data(&mut self, data: &[u8]) {
        match self.protocol {
            Protocol::Native => self.has_message |= !data.is_empty(),
            Protocol::Web => self.web_frames(data),
            // Decode four digits at a time. Each chunk is padded separately, so the body as a whole is not valid
            // base64.
            Protocol::WebText => {
                for &digit in data {
                    self.digits.push(digit);
                    if self.digits.len() == 4 {
                        let mut decoded = [0; 3];
                        let length = STANDARD.decode_slice(&self.digits, &mut decoded).unwrap_or_default();
                        self.web_frames(&decoded[..length]);
                        self.digits.clear();
                    }
                }
            }
        }
    }

    fn web_frames(&mut self, mut data: &[u8]) {
        while self.frame.len() < MAX_WEB_TRAILERS {
            let skipped = self.skip.min(data.len());
            self.skip -= skipped;
            let Some((&byte, rest)) = data[skipped..].split_first() else { return };
            data = rest;
            self.frame.push(byte);
            // If a frame header is complete and the highest bit of its flags is clear, a message follows, which is
            // skipped. A frame with that bit set holds the trailers, and accumulates in `frame`.
            if let Ok([0..=0x7f, length @ ..]) = <[u8; FRAME_HEADER]>::try_from(&self.frame[..]) {
                self.has_message = true;
                self.skip = u32::from_be_bytes(length) as usize;
                self.frame.clear();
            }
        }
    }

    /// Applies `classify` to the HTTP equivalent of the gRPC status. A reply without a readable status gets `Keep`, so
    /// that the handler does not run again.
    pub(crate) fn verdict(mut self, config: &Config, classify: impl FnOnce(StatusCode) -> Verdict) -> Verdict {
        let frame = std::mem::take(&mut self.frame);
        let trailers = String::from_utf8_lossy(frame.get(FRAME_HEADER..).unwrap_or_default());
        for (name, value) in trailers.lines().filter_map(|line| line.split_once(':')) {
            self.trailer(name, value);
        }
        let Some(status) = self.code.map(http_status) else { return Verdict::Keep };
        match if self.is_problem { config.problem_verdict(status) } else { classify(status) } {
            // A handler that has sent a message has done some work, so the side effect may have happened despite the
            // error status.
            Verdict::Reject | Verdict::Release if self.has_message => config.ambiguous_failure_verdict(),
            verdict => verdict,
        }
    }
}

fn http_status(code: u16) -> StatusCode {
    match code {
        0 => StatusCode::OK,
        1 => StatusCode::REQUEST_TIMEOUT,      // CANCELLED
        3 => StatusCode::BAD_REQUEST,          // INVALID_ARGUMENT
        4 => StatusCode::GATEWAY_TIMEOUT,      // DEADLINE_EXCEEDED
        5 | 12 => StatusCode::NOT_FOUND,       // NOT_FOUND, UNIMPLEMENTED
        6 | 9 | 10 => StatusCode::CONFLICT,    // ALREADY_EXISTS, FAILED_PRECONDITION, ABORTED
        7 => StatusCode::FORBIDDEN,            // PERMISSION_DENIED
        14 => StatusCode::SERVICE_UNAVAILABLE, // UNAVAILABLE
        16 => StatusCode::UNAUTHORIZED,        // UNAUTHENTICATED
        // RESOURCE_EXHAUSTED and OUT_OF_RANGE also map to 500 rather than to a 4xx, which would mean that there was no
        // side effect. tonic reports them for an oversized reply, after the handler has run.
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
