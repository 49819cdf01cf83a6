//! `idem forget`

use idem::Durability;

use crate::backend::Backend;
use crate::change::{Change, Expect};
use crate::error::Error;
use crate::output::Output;
use crate::plan::{Options, Plan, Target};

const AFTER_HELP: &str = "With --yes, a result is only deleted if --expect names its status.

Example:
  idem forget payments.charge::order-7 --fence 1764505936123456 --expect completed";

/// Free a key, even a finished one, so that the next call runs again
///
/// The next call runs as attempt 1, with any arguments. If the side effect has already happened, that call repeats it.
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Free the key even if its attempt is still running
    ///
    /// This revokes the lease, so the next call may run concurrently with that attempt.
    #[arg(long)]
    running: bool,
}

pub(crate) async fn run(Args { target, running }: &Args, backend: &Backend, out: &mut Output) -> Result<(), Error> {
    let mut expect = target.expect.clone();
    if expect.is_empty() {
        expect.extend(Change::Forget.usual_statuses());
        // An attempt keeps its fencing token when it finishes, so only the prompt can show that there is a result by now.
        if !target.yes {
            expect.extend([Expect::Completed, Expect::Failed]);
        }
    }
    expect.extend(running.then_some(Expect::InFlight));
    let options = Options { retention: None, durability: Durability::Acknowledged };
    let plan =
        Plan { id: target.lookup.identity()?, fence: target.fence, expect, change: Change::Forget.into(), options };
    plan.validate(target.lookup.is_id())?;
    plan.run(target.yes, backend, out).await
}
