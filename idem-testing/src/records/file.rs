//! Reads and extends the file of records. Later releases must read this format.
//!
//! ```text
//! {"version":1}
//! {"identity":"payments.charge::order-1","tx":false,"fingerprint":"<32 hexadecimal digits>","result":"{\"id\":7}"}
//! ```
//!
//! A stored error has `error` instead of `result`. Both are JSON inside a string, which preserves the exact payload.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::{fs, process};

use idem_core::macros::json_value;
use idem_core::observer::{Address, Written};
use idem_core::record::Ending;
use idem_core::{Fingerprint, Identity};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

const VERSION: u64 = 1;
const BYTE_ORDER_MARK: &str = "\u{feff}";

#[derive(Serialize, Deserialize)]
struct Header {
    version: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    identity: String,
    tx: bool,
    fingerprint: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Line {
    fn of(Written { address, fingerprint, result }: &Written) -> Self {
        let json = |wanted| result.clone().filter(|(ending, _)| *ending == wanted).map(|(_, json)| json);
        Self {
            identity: address.identity.text().into(),
            tx: address.in_tx,
            fingerprint: format!("{:032x}", u128::from_be_bytes(*fingerprint.as_bytes())),
            result: json(Ending::Completed),
            error: json(Ending::Failed),
        }
    }

    fn parse(text: &[u8]) -> Option<Written> {
        let Self { identity, tx, fingerprint, result, error } = serde_json::from_slice(text).ok()?;
        let result = match (result, error) {
            (Some(_), Some(_)) => return None,
            (Some(json), None) => Some((Ending::Completed, json)),
            (None, error) => error.map(|json| (Ending::Failed, json)),
        };
        let is_json = result.as_ref().is_none_or(|(_, json)| json_value(json.as_bytes()).is_some());
        let digest = u128::from_str_radix(&fingerprint, 16).ok().filter(|_| fingerprint.len() == 32)?;
        let address = Address { identity: Identity::from_text(&identity)?, in_tx: tx };
        is_json.then_some(Written { address, fingerprint: Fingerprint::from_bytes(digest.to_be_bytes()), result })
    }
}

/// A valid file. A missing or blank one has no records.
pub(super) struct File<'a> {
    pub(super) path: &'a Path,
    pub(super) records: Vec<Written>,
    /// The line number of each record.
    pub(super) numbers: Vec<usize>,
    text: String,
}

impl<'a> File<'a> {
    pub(super) fn read(path: &'a Path) -> Result<Self, Failure> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| Failure(format!("cannot read {}: {error}", path.display())))?,
        };
        let mut file =
            Self { path, records: Vec::new(), numbers: Vec::new(), text: String::from_utf8_lossy(&bytes).into() };
        let lines = bytes.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(&bytes).split(|&byte| byte == b'\n');
        let lines = (1..).zip(lines).filter(|(_, line)| !line.trim_ascii().is_empty());
        for (index, (number, line)) in lines.enumerate() {
            let fail = |problem: &str| Failure(format!("{}:{number}: {problem}", path.display()));
            if [b"<<<<<<<", b"|||||||", b"=======", b">>>>>>>"].iter().any(|marker| line.starts_with(*marker)) {
                return Err(fail("this is a merge conflict. Keep the lines of both sides, and delete the markers."));
            }
            match serde_json::from_slice(line) {
                Ok(Header { version: VERSION }) => {}
                Ok(Header { version }) => {
                    return Err(fail(&format!(
                        "this release cannot read version {version} of the file. Upgrade idem."
                    )));
                }
                Err(_) if index == 0 => {
                    return Err(fail("the file must be in UTF-8, and start with the line `{\"version\":1}`."));
                }
                Err(_) => {
                    let record = Line::parse(line);
                    file.records
                        .push(record.ok_or_else(|| fail("this line is damaged. Restore it from version control."))?);
                    file.numbers.push(number);
                }
            }
        }
        Ok(file)
    }
}

/// Adds lines for `records` to the file at `path`, and creates it if necessary.
pub(super) fn add(path: &Path, records: &[Written]) -> Result<(), Failure> {
    // The file is read again under a lock, so that this keeps whatever was added to it while the scenario ran.
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    let File { text, numbers, .. } = File::read(path)?;

    let old: Vec<_> = text.lines().collect();
    let mut lines: Vec<_> = numbers.iter().map(|number| old[number - 1].to_owned()).collect();
    lines.extend(records.iter().map(|record| to_json(&Line::of(record))));
    lines.sort();
    lines.dedup();
    lines.insert(0, to_json(&Header { version: VERSION }));
    let start = if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK } else { "" };
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    replace(path, &format!("{start}{}{newline}", lines.join(newline)))
        .map_err(|error| Failure(format!("cannot write {}: {error}", path.display())))
}

fn to_json(line: &impl Serialize) -> String {
    serde_json::to_string(line).expect("a line has only strings, numbers and booleans")
}

/// Replaces the file in one step, so that an interrupted test cannot truncate it.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    // Follow a symbolic link instead of replacing it.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.into());
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let temporary = path.with_extension(format!("{}.tmp", process::id()));
    fs::write(&temporary, text)?;
    fs::rename(temporary, path)
}
