//! `idem show`

use idem::Identity;
use idem::store::protocol::{InspectReply, Status};
use idem::store::record::{Origin, Record, State};

use crate::backend::Backend;
use crate::error::{Error, Exit};
use crate::id;
use crate::output::Output;
use crate::result::StoredResult;
use crate::summary::{self, Summary};

/// Explain a record and what the next call will do
#[derive(clap::Args)]
#[command(after_help = "Example:\n  idem show payments.charge::order-7 --result")]
pub(crate) struct Args {
    /// The record's ID, as `idem ls` prints it
    #[arg(value_parser = id::parse)]
    id: Identity,
    /// Also print the stored result, which may contain sensitive data
    #[arg(long)]
    result: bool,
}

#[derive(serde::Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    summary: Summary<'a>,
    next_call: &'static str,
    result_bytes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<StoredResult>,
}

pub(crate) async fn run(args: &Args, backend: &Backend, out: &mut Output) -> Result<(), Error> {
    let (reply, record) = read(backend, &args.id).await?;
    let next_call = match summary::known(&reply).zip(record.as_ref()) {
        Some((known, record)) => next_call(known.status, &record.state),
        None => "Fails with Corrupt, unless a newer release of idem can read the record.",
    };
    let kept = record.as_ref().and_then(|record| Some(record.state.kept()?.1)).filter(|kept| !kept.payload.is_empty());
    let result_bytes = kept.map(|kept| kept.payload.len());
    let result = match kept {
        Some(kept) if args.result => Some(StoredResult::decode(kept).await),
        _ => None,
    };
    if out.is_json {
        return out.json(&Report { summary: Summary::new(&args.id, &reply), next_call, result_bytes, result });
    }
    let hint = if args.result { "" } else { " (print it with --result)" };
    let size = result_bytes.map_or_else(|| "none".to_owned(), |bytes| format!("{bytes} bytes{hint}"));
    out.line(summary::describe(&args.id, &reply, &[["Next call", next_call], ["Result", &size]]))?;
    result.map_or(Ok(()), |result| out.line(format_args!("\n{result}")))
}

/// Returns the status and, unless it is corrupt, the record. These take two requests, which must agree.
async fn read(backend: &Backend, id: &Identity) -> Result<(InspectReply, Option<Record>), Error> {
    for _ in 0..10 {
        let known = match backend.engine.inspect(id).await? {
            InspectReply::Known(known) => known,
            InspectReply::Absent => return Err(summary::not_found()),
            corrupt => return Ok((corrupt, None)),
        };
        let is_finished = matches!(known.status, Status::Completed | Status::Failed);
        let agrees = |record: &Record| record.fence == known.fence && record.state.kept().is_some() == is_finished;
        if let Some(record) = backend.record(id).await?.filter(agrees) {
            return Ok((InspectReply::Known(known), Some(record)));
        }
    }
    Err(Exit::Conflict.because("the record keeps changing, because a client is retrying rapidly"))
}

fn next_call(status: Status, state: &State) -> &'static str {
    let was_recovering = state.owner().is_some_and(|owner| owner.origin == Origin::Recovering);
    let has_result = state.kept().is_some_and(|(_, kept)| !kept.payload.is_empty());
    match status {
        Status::InFlight { .. } => "Fails with InFlight, or waits under OnConflict::Wait.",
        Status::Crashed if !was_recovering => {
            "Takes over and runs the operation again by default. Runs `recover` first if there is one. Fails with \
             UnknownOutcome under OnCrash::Refuse."
        }
        Status::Crashed | Status::Unknown => {
            "Runs `recover` if there is one. Otherwise fails with UnknownOutcome until the record is resolved or expires."
        }
        Status::Released => "Runs the operation, unless max_attempts has been reached.",
        Status::Completed if has_result => "Returns the stored result without running.",
        Status::Failed if has_result => "Returns the stored error without running.",
        Status::Completed | Status::Failed => "Fails with ResultNotKept without running.",
        _ => "Unknown to this version.",
    }
}
