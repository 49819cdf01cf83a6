//! Standard output carries results. Progress, prompts and errors go to standard error.

use std::fmt::Display;
use std::io::{self, BufWriter, Stdout, Write as _};

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use crate::error::{Error, Exit};
use crate::text;

pub(crate) struct Output {
    pub(crate) is_json: bool,
    /// Whether the reader has gone away, as `head` does. This does not affect the exit code.
    pub(crate) is_closed: bool,
    stdout: BufWriter<Stdout>,
}

impl Output {
    pub(crate) fn new(is_json: bool) -> Self {
        Self { is_json, is_closed: false, stdout: BufWriter::new(io::stdout()) }
    }

    /// Prints text that is already escaped.
    pub(crate) fn line(&mut self, line: impl Display) -> Result<(), Error> {
        let written = writeln!(self.stdout, "{line}");
        self.check(written)
    }

    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), Error> {
        self.line(text::escape_json(&serde_json::to_string(value)?))
    }

    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        let flushed = self.stdout.flush();
        self.check(flushed)
    }

    /// Prints a note about the results to standard error.
    pub(crate) fn remark(&self, remark: &str) {
        if self.is_json {
            note(text::escape_json(&serde_json::json!({ "note": remark }).to_string()));
        } else {
            note(text::escape(remark));
        }
    }

    pub(crate) fn warn(&self, warnings: &[impl Display]) {
        for warning in warnings {
            self.remark(&format!("warning: {warning}"));
        }
    }

    pub(crate) fn report(&self, error: &Error) {
        let error = error.exit.because(text::hide_urls(error.message.clone(), std::env::args_os()));
        match serde_json::to_string(&error) {
            Ok(json) if self.is_json => note(text::escape_json(&json)),
            _ => note(format_args!("error: {}", text::escape(&error.message))),
        }
    }

    fn check(&mut self, written: io::Result<()>) -> Result<(), Error> {
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.is_closed = true,
            Err(error) => return Err(Exit::Failure.because(format!("cannot write the output: {error}"))),
            Ok(()) => {}
        }
        Ok(())
    }
}

/// Prints to standard error. Unlike `eprintln!`, this does not panic on a closed pipe.
pub(crate) fn note(line: impl Display) {
    _ = writeln!(io::stderr(), "{line}");
}

/// Asks whether to go on, and fails unless the operator agrees.
pub(crate) async fn confirm() -> Result<(), Error> {
    _ = write!(io::stderr(), "Continue? [y/N] ");
    // Keep the runtime going, so that it notices connections that close while the operator thinks.
    let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await?.transpose()?;
    if answer.is_none() {
        note("");
    }
    if matches!(answer.unwrap_or_default().trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Exit::Declined.because("nothing was written: answer \"y\" or pass --yes to confirm"))
}

/// Creates a borderless table and escapes its cells.
pub(crate) fn table(rows: impl IntoIterator<Item = impl IntoIterator<Item = impl AsRef<str>>>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for row in rows {
        table.add_row(row.into_iter().map(|cell| text::escape(cell.as_ref())));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table
}

/// Renders a table, wrapping its cells if standard output is a terminal.
pub(crate) fn wrapped(mut table: Table) -> String {
    if let Some((_, width)) = console::Term::stdout().size_checked() {
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
    }
    table.trim_fmt()
}
