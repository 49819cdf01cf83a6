//! Parses media types, and normalizes the differences in spelling that RFC 9110 treats as insignificant.
//!
//! Stored fingerprints depend on exactly which values parse, so the grammar is frozen here, where no dependency update
//! can change it.

use http::{HeaderMap, header};

const MAX_PARAMETERS: usize = 32;
const SPACE: [char; 2] = [' ', '\t'];

/// A parsed `Content-Type`.
pub(crate) struct MediaType {
    /// The type and subtype, in lower case.
    pub(crate) essence: String,
    /// Lower-case names and unquoted values, sorted by name.
    pub(crate) parameters: Vec<(String, String)>,
}

impl MediaType {
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let (essence, mut rest) = until_semicolon(str::from_utf8(value).ok()?.trim_matches(SPACE));
        essence.split_once('/').filter(|(kind, subtype)| is_token(kind) && is_token(subtype))?;
        let mut parameters = Vec::new();
        while !rest.trim_start_matches([' ', '\t', ';']).is_empty() {
            let parameter = rest.trim_start_matches(SPACE).strip_prefix(';')?.trim_start_matches([' ', '\t', ';']);
            let (name, text) = parameter.split_once('=')?;
            if !is_token(name) || parameters.len() == MAX_PARAMETERS {
                return None;
            }
            let (mut value, after) = parameter_value(text)?;
            if name.eq_ignore_ascii_case("charset") {
                value.make_ascii_lowercase();
            }
            parameters.push((name.to_ascii_lowercase(), value));
            rest = after;
        }
        parameters.sort_by(|a, b| a.0.cmp(&b.0));
        Some(Self { essence: essence.to_ascii_lowercase(), parameters })
    }

    /// Whether the charset is unspecified or one of `names`.
    pub(crate) fn is_encoded_in(&self, names: &[&str]) -> bool {
        self.parameters.iter().all(|(name, value)| name != "charset" || names.contains(&value.as_str()))
    }

    /// Returns the value of a parameter that occurs exactly once.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let mut found = self.parameters.iter().filter(|parameter| parameter.0 == name);
        found.next().filter(|_| found.next().is_none()).map(|(_, value)| value.as_str())
    }
}

/// Whether `text` is a token (RFC 9110, section 5.6.2).
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

fn until_semicolon(text: &str) -> (&str, &str) {
    let (before, rest) = text.split_at(text.find(';').unwrap_or(text.len()));
    (before.trim_end_matches(SPACE), rest)
}

/// Returns the unquoted value at the start of `text`, and the text after it.
fn parameter_value(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        // This accepts more than tokens, because clients omit the quotes in `boundary===1==` and `type=text/xml`.
        let (value, rest) = until_semicolon(text);
        let is_plain = value.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\'));
        return is_plain.then(|| (value.to_owned(), rest));
    };
    let mut value = String::new();
    let mut chars = quoted.chars();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => value.push(chars.next()?),
            char => value.push(char),
        }
    }
}

/// Whether the `Content-Type` starts with `prefix`, in any letter case.
pub(crate) fn starts_with(headers: &HeaderMap, prefix: &str) -> bool {
    let start = headers.get(header::CONTENT_TYPE).and_then(|value| value.as_bytes().get(..prefix.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}
