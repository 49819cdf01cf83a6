//! Shows text that a user or a client has chosen, so that it cannot forge a log line or control a terminal.

use std::fmt;

/// Returns whether `c` could end a line, control a terminal, reorder text or be invisible.
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    c.is_control() || (!c.is_ascii() && c.escape_debug().len() > 1)
}

/// Displays text with its unprintable characters written as `\u{1b}`. Unlike `escape_debug`, this leaves quotes and
/// backslashes alone, so ordinary text and text that is already escaped do not change.
#[derive(Debug)]
pub struct Escaped<'a>(pub &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut written = 0;
        for (offset, unprintable) in self.0.match_indices(is_unprintable) {
            write!(f, "{}{}", &self.0[written..offset], unprintable.escape_unicode())?;
            written = offset + unprintable.len();
        }
        f.write_str(&self.0[written..])
    }
}
