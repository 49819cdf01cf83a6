//! Formats values for a terminal. Keys and results come from clients, so they are untrusted.

use std::ffi::OsString;
use std::time::Duration;

use idem::__private::{Escaped, is_unprintable};

/// Writes unprintable characters as `\u{1b}`.
pub(crate) fn escape(text: &str) -> String {
    Escaped(text).to_string()
}

/// Like [`escape`], but keeps line breaks.
pub(crate) fn escape_lines(text: &str) -> String {
    text.lines().map(escape).collect::<Vec<_>>().join("\n")
}

/// Returns equivalent JSON on one line, without unprintable characters.
pub(crate) fn escape_json(json: &str) -> String {
    // Without an early exit, the compiler checks many bytes at once.
    if json.bytes().fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'~')) {
        return json.to_owned();
    }
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            // In valid JSON, these only occur between tokens.
            '\n' | '\r' | '\t' => {}
            _ if is_unprintable(c) => {
                escaped.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
            }
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Removes from `message` every command-line argument that may contain a password.
pub(crate) fn hide_urls(mut message: String, args: impl Iterator<Item = OsString>) -> String {
    for arg in args {
        let arg = arg.to_string_lossy();
        let value = arg.strip_prefix("--").and_then(|option| option.split_once('=')).map_or(&*arg, |(_, value)| value);
        let has_userinfo = value.rsplit_once('@').is_some_and(|(userinfo, _)| userinfo.contains(':'));
        if has_userinfo || value.contains("password=") || value.contains("pass=") {
            message = message.replace(value, "<hidden>");
            // Options that take a list only quote the invalid item.
            if let Some(item) = value.split(',').find(|item| item.contains("://")) {
                message = message.replace(item, "<hidden>");
            }
        }
    }
    message
}

/// Formats a duration with its two largest units, such as `3h20m`.
pub(crate) fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds @ 3600..86_400 => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
        seconds => format!("{}d{:02}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

/// Cuts text that is too long for a preview, and marks the cut.
pub(crate) fn shorten(text: impl IntoIterator<Item = char>) -> String {
    let mut rest = text.into_iter();
    let start: String = rest.by_ref().take(200).collect();
    if rest.next().is_some() { start + "… (shortened)" } else { start }
}

/// Removes the whitespace between the tokens of valid JSON.
pub(crate) fn compact_json(json: &str) -> impl Iterator<Item = char> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    json.chars().filter(move |&c| {
        is_in_string ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_in_string || !c.is_ascii_whitespace()
    })
}
