//! Reads values that are given inline, as `@FILE`, or as `@-` for standard input.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde_json::value::RawValue;

use crate::error::{Error, Exit};
use crate::json;

pub(crate) const STDIN: &str = "@-";
/// The size limit of one result, and of one entry in a batch.
pub(crate) const MAX_VALUE: u64 = 16 << 20;
/// A batch is held in memory, because all of it is validated before the first write.
const MAX_BATCH: u64 = 1 << 30;

pub(crate) fn bytes(option: &str, value: &str) -> Result<Vec<u8>, Error> {
    read_argument(option, value, MAX_VALUE)
}

pub(crate) fn text_file(option: &str, path: &Path) -> Result<String, Error> {
    Ok(decode(option, &read_file(option, path, MAX_VALUE)?)?.into_owned())
}

/// Reads the input of `resolve --from`.
pub(crate) fn batch(value: &str) -> Result<Vec<u8>, Error> {
    read_argument("--from", value, MAX_BATCH)
}

fn read_argument(option: &str, value: &str, limit: u64) -> Result<Vec<u8>, Error> {
    match value.strip_prefix('@') {
        Some("-") => read(io::stdin(), 0, limit).map_err(|error| Error::usage(option, error)),
        Some(path) => read_file(option, Path::new(path), limit),
        None => Ok(value.into()),
    }
}

fn read_file(option: &str, path: &Path, limit: u64) -> Result<Vec<u8>, Error> {
    let bytes = File::open(path).and_then(|file| read(&file, file.metadata()?.len(), limit));
    bytes.map_err(|error| Error::usage(&format!("{option}: cannot read {}", path.display()), error))
}

/// `known_size` is 0 for a pipe.
fn read(source: impl Read, known_size: u64, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if known_size > limit || source.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        return Err(io::Error::other(format!("the input exceeds {} MiB", limit >> 20)));
    }
    Ok(bytes)
}

/// Validates JSON and keeps its text, because parsing would round large integers and long decimals.
pub(crate) fn json(option: &str, value: &str) -> Result<Box<RawValue>, Error> {
    let parsed = json::parse(&decode(option, &bytes(option, value)?)?).map_err(|error| {
        let hint = if value.starts_with(['@', '{', '[']) { "" } else { r#" (write '"text"' for a string, or @FILE)"# };
        Exit::Usage.because(format!("{option}: invalid JSON: {error}{hint}"))
    })?;
    json::unambiguous(option, parsed)
}

/// Decodes UTF-8 with or without a byte order mark, and UTF-16 with one, which Windows PowerShell writes.
pub(crate) fn decode<'a>(option: &str, bytes: &'a [u8]) -> Result<Cow<'a, str>, Error> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a byte order mark can be valid UTF-8, but it has NULs, which neither JSON nor PEM allows.
    let Some(offset) = text.find(if is_malformed { char::REPLACEMENT_CHARACTER } else { '\0' }) else {
        return Ok(text);
    };
    let line = text[..offset].matches('\n').count() + 1;
    Err(Exit::Usage.because(format!("{option}: unsupported text encoding on line {line}: save the file as UTF-8")))
}
