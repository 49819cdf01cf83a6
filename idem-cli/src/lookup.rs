//! Names one record, and explains why there is none.

use std::fmt;

use idem::Identity;
use idem::call::Key;

use crate::backend::Backend;
use crate::error::{Error, Exit};
use crate::output::Output;
use crate::{id, prefix};

/// Keeps a failed lookup quick in a large store.
const MAX_COUNTED_PAGES: usize = 20;

#[derive(clap::Args)]
pub(crate) struct Lookup {
    /// The record's ID, as `idem ls` prints it
    ///
    /// An ID has the form `operation:scope:key`, with each part percent-encoded. `idem ls` quotes it for the shell and
    /// escapes unprintable characters, as in `\u{202e}`, so you can paste it. If you have the values that the caller
    /// passed, use --operation, --scope and --key instead.
    #[arg(value_parser = id::parse, conflicts_with_all = ["operation", "scope", "key"])]
    id: Option<Identity>,
    /// Instead of an ID: the operation's name
    #[arg(long, value_name = "NAME", requires = "key")]
    operation: Option<String>,
    /// The scope as the caller passed it, if there is one. Repeat it for each part of a tuple
    #[arg(long, requires = "key", allow_negative_numbers = true)]
    pub(crate) scope: Vec<String>,
    /// The key as the caller passed it. Repeat it for each part of a tuple
    ///
    /// Write --key=-x if the value starts with a dash.
    #[arg(long, requires = "operation", allow_negative_numbers = true)]
    pub(crate) key: Vec<String>,
}

impl Lookup {
    pub(crate) fn identity(&self) -> Result<Identity, Error> {
        match (&self.id, &self.operation) {
            (Some(id), _) => Ok(id.clone()),
            (None, Some(operation)) => identity(operation, &self.scope, &self.key),
            (None, None) => Err(Exit::Usage.because("an ID, or --operation and --key, is required")),
        }
    }

    pub(crate) fn is_id(&self) -> bool {
        self.id.is_some()
    }
}

/// Builds the identity that a call with these raw values has.
pub(crate) fn identity(operation: &str, scope: &[String], key: &[String]) -> Result<Identity, Error> {
    let scope = (!scope.is_empty()).then(|| Key::of(scope)).transpose();
    let scope = scope.map_err(|error| Error::usage("--scope", error))?;
    let key = Key::of(key).map_err(|error| Error::usage("--key", error))?;
    Ok(Identity::new(operation.to_owned(), scope.as_ref(), &key))
}

/// Returns the error for a missing record. A replica cannot tell that there is none.
pub(crate) async fn not_found(backend: &Backend, identity: &Identity, out: &Output) -> Error {
    if let Err(replica) = backend.require_primary().await {
        return replica;
    }
    let counts = RecordCounts::scan(backend, identity.name()).await;
    if counts.total == 0 {
        prefix::suggest(backend, out);
    }
    Exit::NotFound.because(format!(
        "no record {} in {}: {counts}. If you expected one, it may have a scope or a key that is encoded differently; \
         search for its raw value with `idem ls --key` or `--key-prefix`",
        id::quote(identity),
        backend.location,
    ))
}

/// Counts of records, which tell a wrong store or operation name from a key that was never used.
#[derive(Default)]
pub(crate) struct RecordCounts {
    pub(crate) total: usize,
    of_operation: usize,
    is_complete: bool,
}

impl RecordCounts {
    pub(crate) async fn scan(backend: &Backend, operation: &str) -> Self {
        let mut listing = backend.engine.list(None);
        let mut counts = Self::default();
        for _ in 0..MAX_COUNTED_PAGES {
            match listing.next_page().await {
                Ok(Some(page)) => {
                    counts.total += page.len();
                    counts.of_operation += page.iter().filter(|found| found.identity.name() == operation).count();
                }
                Ok(None) => return Self { is_complete: true, ..counts },
                Err(_) => break,
            }
        }
        counts
    }
}

impl fmt::Display for RecordCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let extent = if self.is_complete { "" } else { " in a partial scan" };
        write!(f, "saw {}{extent}, {} of this operation", records(self.total), self.of_operation)
    }
}

pub(crate) fn records(count: usize) -> String {
    format!("{count} record{}", if count == 1 { "" } else { "s" })
}
