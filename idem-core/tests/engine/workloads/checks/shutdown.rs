//! What `Engine::shutdown` promises.

use idem_core::ErrorKind;

use super::super::draw::AMPLE_LIMIT;
use super::super::history::{Call, Ending, Role};
use super::super::service::Exit;
use super::{Check, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("a shutdown refuses new and waiting calls, but not those of a running body", is_refused_rightly),
    Check::Call("a clean shutdown waits for every running call", is_awaited),
    Check::Process("a shutdown ends once its calls and writes can", ends),
];

fn is_refused_rightly(run: &Run<'_>, call: &Call) -> bool {
    let exit = run.exit(call);
    let is_refused = call.kind() == Some(ErrorKind::ShutDown);
    if call.role == Role::Nested {
        // The calls of a job that has been dropped are on their own.
        let mut jobs = run.history.calls.iter().filter(|job| job.role == Role::Job && job.operation == call.operation);
        return !is_refused || jobs.any(|job| job.ended <= call.ended);
    }
    if call.began > exit.stopped_at {
        return is_refused || matches!(call.ending, Ending::Dropped);
    }
    !is_refused || (call.ended >= exit.stopped_at && call.body.is_none())
}

fn is_awaited(run: &Run<'_>, call: &Call) -> bool {
    run.exit(call).unfinished != Some(0) || !call.is_killed || call.running().is_none()
}

fn ends(run: &Run<'_>, process: usize) -> bool {
    let has_time = matches!(run.service.processes[process].exit, Exit::Shutdown { limit: AMPLE_LIMIT, .. });
    !has_time || run.history.exits[process].unfinished == Some(0)
}
