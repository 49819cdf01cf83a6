//! Splits the input of `resolve --from` into entries, and locates its syntax errors.

use serde_json::value::RawValue;

use crate::error::{Error, Exit};
use crate::json::{self, Dropped};

pub(crate) const EXPECTED: &str = "expected an object as `idem ls --json` prints it";

/// The byte order mark. Concatenated files have one at the start of each.
const BOM: char = '\u{feff}';

/// Passes each entry to `visit` with the line where it starts, and each syntax error with its own line.
///
/// An entry may span lines, and an array stands for its items.
pub(crate) fn split(text: &str, mut visit: impl FnMut(usize, Result<&RawValue, Error>)) {
    let offset_of = |part: &str| part.as_ptr().addr() - text.as_ptr().addr();
    let mut line = 1;
    let mut counted_until = 0;
    let mut line_at = |offset: usize| {
        line += text[counted_until..offset].matches('\n').count();
        counted_until = offset;
        line
    };
    let mut rest = text.trim_start_matches(is_separator);
    // An unclosed entry can swallow all later ones, so parsing each of them to the end would take quadratic time. After
    // the first syntax error, an entry therefore ends before the next object that starts a line, which is this offset.
    let mut limit = None;
    while !rest.is_empty() {
        let start = offset_of(rest);
        limit = limit.map(|limit| if limit > start { limit } else { start + until_next_object(rest) });
        let end = limit.filter(|_| !rest.starts_with('[')).unwrap_or(text.len());
        let mut stream = serde_json::Deserializer::from_str(&text[start..end]).into_iter::<&RawValue>();
        // A string here is the name of a field outside its object, which is one error together with its value.
        let length = if let Some(Ok(value)) = stream.next().filter(|_| !rest.starts_with('"')) {
            for item in json::items_or_self(value) {
                visit(line_at(offset_of(item.get())), Ok(item));
            }
            stream.byte_offset()
        } else {
            // The next object that starts a line is a new entry, so an unclosed one is reported on its own line.
            // In an array, there is no such place to resume.
            let length = if rest.starts_with('[') { rest.len() } else { until_next_object(rest) };
            let (at, reason) = diagnose(rest[..length].trim_end());
            let offset = start + at;
            let column = text[..offset].chars().rev().take_while(|c| *c != '\n').filter(|c| *c != BOM).count() + 1;
            visit(line_at(offset), Err(Exit::Usage.because(format!("invalid JSON at column {column}: {reason}"))));
            limit = Some(start + length);
            length
        };
        rest = rest[length..].trim_start_matches(is_separator);
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || c == BOM
}

/// Returns the length of `text` before the next object that starts a line.
fn until_next_object(text: &str) -> usize {
    let mut line_ends = text.match_indices('\n').map(|(offset, _)| offset);
    line_ends.find(|end| text[end + 1..].trim_start_matches(BOM).starts_with('{')).unwrap_or(text.len())
}

/// Returns the offset and the reason of the first syntax error in `text`.
fn diagnose(text: &str) -> (usize, String) {
    if let Err(error) = idem::__private::check_json(text) {
        return (0, json::reason(&error));
    }
    // `Dropped` gives more exact reasons than `RawValue`.
    let error = match text.chars().next() {
        Some('{' | '[') => serde_json::from_str::<Dropped>(text).err(),
        Some(',') => return (0, "comma outside an object or array".to_owned()),
        _ => None,
    };
    let Some(error) = error else { return (0, EXPECTED.to_owned()) };
    if error.is_eof() {
        return (text.len(), json::reason(&error));
    }
    // serde_json counts columns in bytes, up to and including the offending one.
    let line_start: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let mut at = text.floor_char_boundary((line_start + error.column()).saturating_sub(1));
    let mut reason = json::reason(&error);
    if reason == "trailing comma" {
        // The parser stops at the bracket, which may be on a later line.
        at = text[..at].rfind(',').unwrap_or(at);
    } else if reason.starts_with("control character") && text[at..].starts_with(['\r', '\n']) {
        "missing closing quote".clone_into(&mut reason);
    }
    (at, reason)
}
