//! Parses the `Idempotency-Key` header.

use std::borrow::Cow;

use sfv::{Parser, StringRef};

use crate::problem::Problem;

const MAX_KEY_LEN: usize = 255;

/// Parses the values of a request's `Idempotency-Key` header, for frameworks that can't use the layer.
///
/// Accepts a structured field string (RFC 9651), as the IETF draft specifies, and the bare text that most clients send.
/// Returns `None` if there are no values.
///
/// # Errors
///
/// Fails if the header is repeated or malformed, or if the key is blank or longer than 255 characters.
pub fn parse_key(values: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<Option<String>, Problem> {
    let mut values = values.into_iter();
    let Some(value) = values.next() else { return Ok(None) };
    let detail = match parse(value.as_ref().trim_ascii()) {
        _ if values.next().is_some() => "The request must have only one idempotency key.",
        None => "The key must be printable ASCII: either a quoted string, or text without commas and quotes.",
        Some(key) if key.trim().is_empty() => "The key must not be blank.",
        Some(key) if key.len() > MAX_KEY_LEN => "The key must have at most 255 characters.",
        key => return Ok(key),
    };
    Err(Problem::invalid_key(detail))
}

fn parse(value: &[u8]) -> Option<String> {
    if value.starts_with(b"\"") {
        return Some(Parser::new(value).parse_item::<Cow<'_, StringRef>>().ok()?.as_str().to_owned());
    }
    let is_allowed = |byte| matches!(byte, b'\t' | b' '..=b'~') && !matches!(byte, b',' | b'"');
    str::from_utf8(value).ok().filter(|key| key.bytes().all(is_allowed)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(values: &[&str]) -> Option<String> {
        parse_key(values).unwrap_or_else(|_| Some(String::new()))
    }

    #[test]
    fn a_quoted_key_and_a_bare_one_are_the_same() {
        let uuid = "8e03978e-40d5-43e8-bc93-6894a57f9324";
        for header in [uuid, &format!("\"{uuid}\""), &format!(" \"{uuid}\";a=1 ")] {
            assert_eq!(read_all(&[header]).as_deref(), Some(uuid), "{header}");
        }
        assert_eq!(read_all(&[r#""a \"quoted\" \\ key""#]).as_deref(), Some(r#"a "quoted" \ key"#));
        assert_eq!(read_all(&[]), None);
    }

    #[test]
    fn a_key_that_is_not_valid_is_blank() {
        let long = "a".repeat(256);
        let invalid: [&[&str]; 9] = [
            &[""],
            &[r#""""#],
            &[&long],
            &["key,with,commas"],
            &["one", "two"],
            &[r#""no end"#],
            &[r#""a" b"#],
            &[r#""a\b""#],
            &["schlüssel"],
        ];
        for values in invalid {
            assert_eq!(read_all(values).as_deref(), Some(""), "{values:?}");
        }
        assert_eq!(read_all(&[&long[1..]]).as_deref(), Some(&long[1..]));
    }
}
