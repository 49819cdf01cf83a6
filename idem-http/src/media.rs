//! Media types, without the spelling that RFC 9110 ignores.

use http::{HeaderMap, header};

/// A parsed `Content-Type`.
pub(crate) struct MediaType {
    /// The type and subtype, in lower case.
    pub(crate) essence: String,
    /// Lower-case names and unquoted values, sorted by name.
    pub(crate) parameters: Vec<(String, String)>,
}

impl MediaType {
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let parsed = mediatype::MediaType::parse(str::from_utf8(value).ok()?.trim_ascii()).ok()?;
        let mut parameters = Vec::new();
        for (name, value) in parsed.params.iter() {
            let (name, mut value) = (name.as_str().to_ascii_lowercase(), value.unquoted_str().into_owned());
            if name == "charset" {
                value.make_ascii_lowercase();
            }
            parameters.push((name, value));
        }
        parameters.sort_by(|a, b| a.0.cmp(&b.0));
        Some(Self { essence: parsed.essence().to_string().to_ascii_lowercase(), parameters })
    }

    /// Returns the value of a parameter that occurs exactly once.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let mut found = self.parameters.iter().filter(|parameter| parameter.0 == name);
        found.next().filter(|_| found.next().is_none()).map(|(_, value)| value.as_str())
    }
}

/// Whether the `Content-Type` starts with `prefix`, in any letter case.
pub(crate) fn starts_with(headers: &HeaderMap, prefix: &str) -> bool {
    let start = headers.get(header::CONTENT_TYPE).and_then(|value| value.as_bytes().get(..prefix.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}
