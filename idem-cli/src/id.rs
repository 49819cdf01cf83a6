//! Record IDs: the text of an [`Identity`], in a form that can be pasted into a shell.
//!
//! An identity never contains braces, so `\u{…}` escapes are unambiguous.

use idem::Identity;

use crate::text;

/// Returns the ID as one shell word.
pub(crate) fn quote(identity: &Identity) -> String {
    // Shells disagree about backslashes and quotes inside single quotes.
    let mut id = text::escape(&identity.text().replace('\\', r"\u{5c}").replace('\'', r"\u{27}"));
    if id.starts_with('-') {
        id.replace_range(..1, r"\u{2d}");
    }
    if id.chars().all(|c| c.is_alphanumeric() || "-_.:/%+@".contains(c)) { id } else { format!("'{id}'") }
}

pub(crate) fn parse(id: &str) -> Result<Identity, &'static str> {
    let identity = unescape(id.trim()).and_then(|text| Identity::from_text(&text));
    identity.ok_or("expected an ID as `idem ls` prints it: OPERATION:SCOPE:KEY, or OPERATION::KEY without a scope")
}

fn unescape(id: &str) -> Option<String> {
    let mut pieces = id.split(r"\u{");
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let (digits, rest) = piece.split_once('}')?;
        text.push(char::from_u32(u32::from_str_radix(digits, 16).ok()?)?);
        text.push_str(rest);
    }
    Some(text)
}
