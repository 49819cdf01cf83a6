//! Prints what a redrive has found.

use std::collections::BTreeMap;
use std::iter::once;
use std::time::{Duration, SystemTime};

use comfy_table::CellAlignment;
use idem::queue::RedriveReport;

use super::Options;
use crate::error::Error;
use crate::output::{self, Output};
use crate::text;

type Counts = BTreeMap<&'static str, usize>;

/// The JSON form of a report. The counts by reason are null if only the total is known.
#[derive(Default, serde::Serialize)]
pub(super) struct Json<'a> {
    total: usize,
    moved: usize,
    selected: Option<&'a Counts>,
    skipped: Option<&'a Counts>,
    too_old: Option<&'a Counts>,
    oldest_age_seconds: Option<u64>,
    oldest_selected_age_seconds: Option<u64>,
}

#[cfg(feature = "rabbitmq")]
impl Json<'_> {
    pub(super) fn total_only(total: usize) -> Self {
        Self { total, ..Self::default() }
    }
}

pub(super) fn total(report: &RedriveReport) -> usize {
    [&report.selected, &report.skipped, &report.too_old].into_iter().flat_map(Counts::values).sum()
}

pub(super) fn dead_letters(count: usize) -> String {
    if count == 1 { "1 dead letter".to_owned() } else { format!("{count} dead letters") }
}

fn age(time: Option<SystemTime>) -> Option<Duration> {
    time.map(|time| time.elapsed().unwrap_or_default())
}

pub(super) fn print(
    report: &RedriveReport,
    options: &Options,
    is_partial: bool,
    out: &mut Output,
) -> Result<(), Error> {
    let total = total(report);
    let selected = report.total_selected();
    if out.is_json {
        out.json(&Json {
            total,
            moved: if options.yes { selected } else { 0 },
            selected: Some(&report.selected),
            skipped: Some(&report.skipped),
            too_old: Some(&report.too_old),
            oldest_age_seconds: age(report.oldest).map(|age| age.as_secs()),
            oldest_selected_age_seconds: age(report.oldest_selected).map(|age| age.as_secs()),
        })?;
    } else if total > 0 {
        out.line(table(report, options))?;
        if let Some(oldest) = age(report.oldest).map(text::duration) {
            let selected = age(report.oldest_selected)
                .map(|age| format!(", and the oldest selected one {} ago", text::duration(age)));
            out.line(format_args!("The oldest first failed {oldest} ago{}.", selected.unwrap_or_default()))?;
        }
    }
    out.flush()?;
    if options.limit == Some(selected) {
        out.remark("The dead letters beyond --limit were not counted.");
    }
    if options.yes && (total > 0 || is_partial) {
        out.remark(&format!("Moved {}.", dead_letters(selected)));
    } else if is_partial || (total > 0 && !report.warnings.is_empty()) || (total > 0 && selected == 0) {
        out.remark("Nothing was moved.");
    } else if total > 0 {
        out.remark(&format!("Nothing was moved. Pass --yes to move {}.", dead_letters(selected)));
    } else if report.warnings.is_empty() {
        out.remark("There are no dead letters.");
    }
    Ok(())
}

fn table(report: &RedriveReport, options: &Options) -> String {
    let row = |reason: &str, count: &usize, action: String| [reason.to_owned(), count.to_string(), action];
    let selected_action = if options.yes { "moved" } else { "move" };
    let max_age = humantime::format_duration(options.newer_than);
    let selected = report.selected.iter().map(|(reason, count)| row(reason, count, selected_action.to_owned()));
    let too_old = report.too_old.iter().map(|(reason, count)| {
        row(reason, count, format!("skip: older than {max_age} or of unknown age, so completed steps may run again"))
    });
    let skipped =
        report.skipped.iter().map(|(reason, count)| row(reason, count, format!("skip: {}", explain_skip(reason))));
    let header = ["REASON", "COUNT", "ACTION"].map(str::to_owned);
    let mut table = output::table(once(header).chain(selected).chain(too_old).chain(skipped));
    if let Some(counts) = table.column_mut(1) {
        counts.set_cell_alignment(CellAlignment::Right);
    }
    output::wrapped(table)
}

fn explain_skip(reason: &str) -> &'static str {
    match reason {
        "unparsable" | "permanent" | "max_failures" | "crashed" | "invalid_key" => "not selected by --reason",
        "unknown_outcome" | "exhausted" => "resolve their records, and then select them with --reason",
        "mismatch" => "the key was already used with different arguments",
        "other" => "idem did not write them; select them with --reason",
        _ => "the key has a record, so the operation may have run",
    }
}
