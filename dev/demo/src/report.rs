//! Reports the results of the scenarios, as a human-readable table with metrics and as a single JSON object.

use std::fmt::Display;

use serde::Serialize;
use test_support::Out;

use crate::bookings::Bookings;
use crate::broker::Tally;
use crate::ledger::Entry;
use crate::totals::Totals;

/// The results of all scenarios.
#[derive(Debug, Default)]
pub(crate) struct Results {
    pub(crate) rows: Vec<Row>,
    /// The summed metrics of the workers that were not killed.
    pub(crate) totals: Totals,
    /// `None` if Postgres or Redis is not installed.
    pub(crate) bookings: Option<Bookings>,
}

/// The result of one scenario.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    name: &'static str,
    #[serde(flatten)]
    tally: Tally,
    /// Charges in the ledger.
    effects: usize,
    /// The charges that are marked as takeovers.
    takeovers: usize,
    ok: bool,
    #[serde(skip_serializing_if = "is_false")]
    skipped: bool,
}

#[derive(Serialize)]
struct Summary<'a> {
    ok: bool,
    scenarios: &'a [Row],
    bookings: Option<&'a Bookings>,
}

impl Row {
    pub(crate) fn new(name: &'static str, tally: Tally, effects: &[&Entry], ok: bool) -> Self {
        let takeovers = effects.iter().filter(|entry| entry.takeover).count();
        Self { name, tally, effects: effects.len(), takeovers, ok, skipped: false }
    }

    /// Returns the row of a scenario that cannot run in this environment, which does not count as a failure.
    pub(crate) fn skipped(name: &'static str) -> Self {
        Self { skipped: true, ..Self::new(name, Tally::default(), &[], true) }
    }

    fn verdict(&self) -> &'static str {
        match (self.skipped, self.ok) {
            (true, _) => "skipped",
            (_, true) => "ok",
            (_, false) => "FAILED",
        }
    }
}

impl Results {
    pub(crate) fn ok(&self) -> bool {
        self.rows.iter().all(|row| row.ok) && self.bookings.as_ref().is_none_or(Bookings::is_ok)
    }

    /// Prints the report, and returns whether the ledger agrees with the guarantees.
    pub(crate) fn conclude(&self, out: Out, json: bool, all_metrics: bool) -> bool {
        self.show_metrics(out, all_metrics);
        self.show_table(out);
        if let Some(bookings) = &self.bookings {
            bookings.show(out);
        }
        out.line(if self.ok() {
            "\nThe ledger agrees with the guarantees."
        } else {
            "\nThe ledger DISAGREES with the guarantees, or a scenario failed; see above."
        });
        out.line("To watch a live dashboard and its alerts, run `cargo xtask demo --serve`.");
        if json {
            let summary = Summary { ok: self.ok(), scenarios: &self.rows, bookings: self.bookings.as_ref() };
            Out::Stdout.line(serde_json::to_string(&summary).unwrap_or_default());
        }
        self.ok()
    }

    fn show_table(&self, out: Out) {
        let heads = ["deliveries", "effects", "replays", "conflicts", "mismatches", "takeovers", "unknown"];
        out.line("");
        out.paragraph(
            "",
            "effects: charges in the ledger. takeovers: charges flagged as following a crash. unknown: deliveries \
             whose worker was killed, each of which must lead to a takeover.",
        );
        out.line("");
        out.line(line("scenario", heads, "ledger"));
        for row in &self.rows {
            if row.skipped {
                out.line(line(row.name, ["-"; 7], row.verdict()));
                continue;
            }
            let Tally { deliveries, replays, conflicts, mismatches, unknown } = row.tally;
            let counts =
                [deliveries, count(row.effects), replays, conflicts, mismatches, count(row.takeovers), unknown];
            out.line(line(row.name, counts, row.verdict()));
        }
    }

    fn show_metrics(&self, out: Out, all: bool) {
        let killed: u32 = self.rows.iter().map(|row| row.tally.unknown).sum();
        let rest = if all { "" } else { " `--metrics` shows all metrics." };
        out.line("");
        out.paragraph("", &format!("Worker metrics, excluding the {killed} killed workers.{rest}"));
        let shown = if all { self.totals.to_string() } else { self.totals.counted() };
        out.line(shown.trim_end());
    }
}

fn line<T: Display>(name: &str, columns: [T; 7], verdict: &str) -> String {
    let columns = columns.map(|column| format!("{column:>12}")).concat();
    format!("{name:<22}{columns}  {verdict}")
}

fn count(lines: usize) -> u32 {
    u32::try_from(lines).unwrap_or(u32::MAX)
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_false(value: &bool) -> bool {
    !*value
}
