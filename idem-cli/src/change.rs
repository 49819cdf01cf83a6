//! The steps that `resolve` and `forget` share: check the record, confirm, and report the store's reply.

use std::io::{self, Write as _};
use std::mem::discriminant;

use idem::store::protocol::{InspectReply, Inspection, ResolveReply};
use idem::{ErrorKind, Fence, Identity};

use crate::backend::Backend;
use crate::error::{Error, Exit};
use crate::output::{self, Output};
use crate::{id, summary};

const CHANGED: &str = "the record changed in the meantime; inspect it with `idem show`";
pub(crate) const RUNNING: &str = "the attempt is still running; wait until it finishes or its lease expires";

#[derive(clap::Args)]
pub(crate) struct Target {
    /// The record's ID, as `idem ls` prints it
    #[arg(value_parser = id::parse)]
    pub(crate) id: Identity,
    /// The fencing token of the attempt that you investigated, from `idem ls` or `idem show`
    #[arg(long, value_name = "NUMBER", value_parser = |number: &str| number.parse().map(Fence::new))]
    pub(crate) fence: Fence,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

pub(crate) fn conflict(reason: &str) -> Error {
    Exit::Conflict.because(format!("nothing was written: {reason}"))
}

impl Target {
    /// Inspects the record and fails unless it belongs to the expected attempt.
    pub(crate) async fn inspect(&self, backend: &Backend) -> Result<Inspection, Error> {
        match backend.engine.inspect(&self.id).await? {
            InspectReply::Known(known) if known.fence == self.fence => Ok(known),
            InspectReply::Known(_) => Err(conflict(
                "the record has a different fencing token, so another attempt may have run; inspect it with `idem show`",
            )),
            InspectReply::Corrupt(corrupt) => Err(conflict(&corrupt.to_string())),
            _ => Err(summary::not_found()),
        }
    }

    /// Prints the record and the `plan`, and asks unless `--yes` was given.
    pub(crate) async fn confirm(
        &self,
        backend: &Backend,
        known: Inspection,
        plan: &[[&str; 2]],
        out: &Output,
    ) -> Result<(), Error> {
        if !(self.yes && out.is_json) {
            output::note(format_args!("{}\n", summary::describe(&self.id, &InspectReply::Known(known), plan)));
        }
        if self.yes {
            return Ok(());
        }
        _ = write!(io::stderr(), "Continue? [y/N] ");
        // Keep the runtime going, so that it notices connections that close while the operator thinks.
        let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await?.transpose()?;
        if answer.is_none() {
            output::note("");
        }
        if !matches!(answer.unwrap_or_default().trim().to_lowercase().as_str(), "y" | "yes") {
            return Err(Exit::Declined.because("nothing was written: answer \"y\" or pass --yes to confirm"));
        }
        // An attempt keeps its fencing token when it finishes, so compare the status too.
        let now = self.inspect(backend).await?;
        let is_same = discriminant(&now.status) == discriminant(&known.status);
        if is_same || (now.is_unresolved() && known.is_unresolved()) { Ok(()) } else { Err(conflict(CHANGED)) }
    }

    /// Prints that the record now has `status`, or explains why it does not.
    pub(crate) fn report(
        &self,
        reply: Result<ResolveReply, idem::Error>,
        status: &str,
        out: &mut Output,
    ) -> Result<(), Error> {
        match reply {
            Ok(ResolveReply::Resolved) if out.is_json => {
                out.json(&serde_json::json!({ "id": self.id.text(), "fence": self.fence.get(), "status": status }))
            }
            Ok(ResolveReply::Resolved) => out.line(format_args!("{} is now {status}.", id::quote(&self.id))),
            Ok(ResolveReply::Absent) => Err(summary::not_found()),
            Ok(ResolveReply::Running) => Err(conflict(RUNNING)),
            Ok(ResolveReply::Corrupt(corrupt)) => Err(conflict(&corrupt.to_string())),
            Ok(_) => Err(conflict(CHANGED)),
            Err(error) if error.kind() == ErrorKind::NotDurable => {
                Err(Exit::Failure.because("the result was written but is not known to be durable; repeat the command"))
            }
            Err(error) => Err(Exit::Failure.because(format!(
                "{}; the change may have been applied, so check with `idem show`",
                Error::from(error).message
            ))),
        }
    }
}
