//! What `Engine::shutdown` promises.

use idem_core::ErrorKind;

use super::super::draw::AMPLE_LIMIT;
use super::super::history::{Call, Ending, Role};
use super::super::service::Exit;
use super::Ruling::{self, Held, NotApplicable};
use super::{Check, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("a shutdown refuses new and waiting calls, but not those of a running body", is_refused_rightly),
    Check::Call("a clean shutdown waits for every running call", is_awaited),
    Check::Process("a shutdown ends once its calls and writes can", ends),
];

fn is_refused_rightly(run: &Run<'_>, call: &Call) -> Ruling {
    let exit = run.exit(call);
    let is_refused = call.kind() == Some(ErrorKind::ShutDown);
    let is_late = call.began > exit.stopped_at;
    if !is_refused && !is_late {
        return NotApplicable;
    }
    if call.role == Role::Nested {
        let mut jobs = run.history.calls.iter().filter(|job| job.role == Role::Job && job.operation == call.operation);
        return Ruling::of(!is_refused).excuse("its job was dropped", || jobs.any(|job| job.ended <= call.ended));
    }
    match (is_late, is_refused) {
        (true, true) => Held,
        (true, false) => Ruling::Broken.excuse("it was dropped first", || matches!(call.ending, Ending::Dropped)),
        (false, _) => Ruling::of(call.ended >= exit.stopped_at && call.body.is_none()),
    }
}

fn is_awaited(run: &Run<'_>, call: &Call) -> Ruling {
    let exit = run.exit(call);
    if exit.unfinished != Some(0) || call.running().is_none() || call.ended < exit.stopped_at {
        return NotApplicable;
    }
    Ruling::of(!call.is_killed)
}

fn ends(run: &Run<'_>, process: usize) -> Ruling {
    if !matches!(run.service.processes[process].exit, Exit::Shutdown { limit: AMPLE_LIMIT, .. }) {
        return NotApplicable;
    }
    Ruling::of(run.history.exits[process].unfinished == Some(0))
}
