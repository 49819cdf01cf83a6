//! Canonicalizes JSON, ignoring white space, escapes and member order.
//!
//! `serde_json` validates the document and decodes its strings. Its data model rounds numbers and drops repeated
//! members, so this module walks the validated text itself.

use serde::de::IgnoredAny;

use super::canonical::Canonical;

const MAX_DEPTH: usize = 128;

/// Fails if `body` is not JSON, or is nested too deeply.
pub(super) fn write(out: &mut Canonical, body: &[u8]) -> Option<()> {
    let mut rest = str::from_utf8(body).ok()?;
    serde_json::from_str::<IgnoredAny>(rest).ok()?;
    write_value(out, &mut rest, 0)
}

/// Skips white space and separators, and returns the next byte.
fn peek(rest: &mut &str) -> Option<u8> {
    *rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
    rest.bytes().next()
}

fn take<'a>(rest: &mut &'a str, length: usize) -> &'a str {
    let token;
    (token, *rest) = rest.split_at(length);
    token
}

fn write_value(out: &mut Canonical, rest: &mut &str, depth: usize) -> Option<()> {
    match peek(rest)? {
        b'{' | b'[' if depth == MAX_DEPTH => return None,
        b'{' => {
            take(rest, 1);
            let mut members = Vec::new();
            while peek(rest)? != b'}' {
                let start = out.len();
                write_string(out, rest)?;
                write_value(out, rest, depth + 1)?;
                members.push(start..out.len());
            }
            take(rest, 1);
            out.sort(members);
        }
        b'[' => {
            take(rest, 1);
            out.atom(b'[', &[]);
            while peek(rest)? != b']' {
                write_value(out, rest, depth + 1)?;
            }
            take(rest, 1);
            out.atom(b']', &[]);
        }
        b'"' => write_string(out, rest)?,
        first => {
            let token = take(rest, rest.find([' ', '\t', '\r', '\n', ',', ']', '}']).unwrap_or(rest.len()));
            // `1` and `1.0` differ, because a handler that expects an integer rejects the second.
            if first.is_ascii_alphabetic() || !token.contains(['.', 'e', 'E']) {
                out.atom(b'L', token.as_bytes());
            } else {
                out.atom(b'.', decimal(token)?.as_bytes());
            }
        }
    }
    Some(())
}

fn write_string(out: &mut Canonical, rest: &mut &str) -> Option<()> {
    let end = 1 + memchr::memchr2(b'"', b'\\', &rest.as_bytes()[1..])?;
    if rest.as_bytes()[end] == b'"' {
        out.atom(b'"', &take(rest, end + 1).as_bytes()[1..end]);
    } else {
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        out.atom(b'"', strings.next()?.ok()?.as_bytes());
        take(rest, strings.byte_offset());
    }
    Some(())
}

/// Returns the exact value of a number as its significant digits and a power of ten.
fn decimal(number: &str) -> Option<String> {
    let (sign, number) = number.split_at(number.starts_with('-').into());
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let digits = digits.trim_end_matches('0');
    if digits.is_empty() {
        return Some(format!("{sign}0"));
    }
    let shift = i64::try_from(whole.len()).ok()? - i64::try_from(digits.len()).ok()?;
    let exponent = exponent.parse::<i64>().ok()?.checked_add(shift)?;
    Some(format!("{sign}{}e{exponent}", digits.trim_start_matches('0')))
}
