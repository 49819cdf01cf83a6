//! `idem forget`

use idem::store::protocol::{ResolveReply, Status};

use crate::backend::Backend;
use crate::change::{RUNNING, Target, conflict};
use crate::error::Error;
use crate::output::Output;

/// Free a key, even a finished one, so that the next call runs again
#[derive(clap::Args)]
#[command(after_help = "Example:\n  idem forget payments.charge::order-7 --fence 1764505936123456")]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Free the key even if its attempt is still running
    #[arg(long)]
    running: bool,
}

pub(crate) async fn run(Args { target, running }: &Args, backend: &Backend, out: &mut Output) -> Result<(), Error> {
    let (engine, Target { id, fence, .. }) = (&backend.engine, target);
    let known = target.inspect(backend).await?;
    let confirm =
        async |change, next| target.confirm(backend, known, &[["Change", change], ["Next call", next]], out).await;
    match known.status {
        Status::InFlight { .. } if !running => Err(conflict(&format!("{RUNNING}, or pass --running"))),
        Status::InFlight { .. } => {
            confirm("Revoke the lease.", "Runs the operation, possibly concurrently with this attempt.").await?;
            target.report(engine.forget_running(id, *fence).await, "released", out)
        }
        Status::Completed | Status::Failed => {
            confirm("Delete the record and its result.", "Runs the operation and repeats its side effect.").await?;
            let reply = match engine.forget(id, *fence).await {
                // The engine retries after a lost reply, and then finds the record already deleted.
                Ok(ResolveReply::Absent) => Ok(ResolveReply::Resolved),
                reply => reply,
            };
            target.report(reply, "deleted", out)
        }
        _ => {
            confirm("Free the key and reset its attempts.", "Runs the operation and may repeat its side effect.")
                .await?;
            // Unlike `forget`, this cannot delete a result that a slow worker has just stored.
            target.report(engine.resolve(id, *fence).run_again().await, "released", out)
        }
    }
}
