//! `idem stats`

use std::collections::BTreeMap;
use std::iter::once;
use std::ops::ControlFlow;

use comfy_table::CellAlignment;
use idem::store::protocol::Found;
use indicatif::ProgressBar;

use crate::backend::Backend;
use crate::error::Error;
use crate::output::{self, Output};
use crate::scan::{Filter, STATUSES};
use crate::summary;

/// Count records by operation and status
///
/// The store is read one page at a time. A scan is not a snapshot: while the store changes, a record can be missed or
/// be counted twice.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  idem stats --older-than 1h")]
pub(crate) struct Args {
    #[command(flatten)]
    filter: Filter,
}

/// The number of records by status.
type Counts = BTreeMap<&'static str, u64>;

pub(crate) async fn run(args: &Args, backend: &Backend, out: &mut Output) -> Result<(), Error> {
    let zeros = || Counts::from(STATUSES.map(|status| (status, 0)));
    let mut operations = BTreeMap::new();
    let mut totals = zeros();
    let count = async |page: &[Found], _: &ProgressBar| {
        for found in page {
            for counts in [operations.entry(found.identity.name().to_owned()).or_insert_with(zeros), &mut totals] {
                *counts.entry(summary::status(&found.reply)).or_default() += 1;
            }
        }
        Ok(ControlFlow::Continue(()))
    };
    let tally = args.filter.scan(backend, count).await?;
    args.filter.explain(&tally, backend, out).await?;
    if out.is_json {
        return operations.iter().try_for_each(|(name, counts)| {
            out.json(&serde_json::json!({ "operation": name, "total": counts.values().sum::<u64>(), "counts": counts }))
        });
    }
    if operations.is_empty() {
        return Ok(());
    }
    out.line(render(&operations, &totals))
}

/// Leaves out the statuses that no record has, to keep the table narrow.
fn render(operations: &BTreeMap<String, Counts>, totals: &Counts) -> String {
    let statuses = || STATUSES.into_iter().filter(|status| totals[status] > 0);
    let row = |name: &str, counts: &Counts| -> Vec<String> {
        let numbers = statuses().map(|status| counts[status]).chain([counts.values().sum()]);
        once(name.to_owned()).chain(numbers.map(|number| number.to_string())).collect()
    };
    let header: Vec<_> = once("operation").chain(statuses()).chain(["total"]).map(str::to_uppercase).collect();
    let rows = operations.iter().map(|(name, counts)| row(name, counts));
    let mut table = output::table(once(header).chain(rows).chain((operations.len() > 1).then(|| row("(all)", totals))));
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.trim_fmt()
}
