//! The job that settles unknown outcomes, as `docs/payments.md` describes it.

use std::time::Duration;

use idem_core::protocol::{AmendReply, Expected, InspectReply, ResolveReply, Status};
use idem_core::{Durability, Engine, Fence, Identity};
use tokio::time::sleep;

use super::body::Receipt;
use super::history::{Settlement, Verdict};
use super::process::Process;
use super::service::{Load, Operation, Setting, Settling};

pub(super) async fn run(process: Process, job: Settling) {
    let operations = &process.host.service().operations;
    loop {
        sleep(job.every).await;
        for operation in operations.iter().filter(|operation| is_settled(operation)) {
            let unresolved = process.engine.unresolved(operation.name, process.host.service().timeout).await;
            for (identity, record) in unresolved.unwrap_or_default() {
                settle(&process, job, operation, &identity, record.fence).await;
            }
        }
    }
}

/// Returns whether the job looks after an operation.
fn is_settled(operation: &Operation) -> bool {
    operation.has(Setting::AtMostOnce) && matches!(operation.load, Load::Steady(_) | Load::Waves { .. })
}

async fn settle(process: &Process, job: Settling, operation: &Operation, identity: &Identity, fence: Fence) {
    let Process { host, engine, .. } = process;
    let charge = host.enter().provider.look_up(identity, None);
    let is_left_to_recover = job.is_hasty && operation.has(Setting::Recover);
    let is_undone = host.enter().history.key_mut(identity).settlements.iter().any(|it| it.verdict == Verdict::Undone);
    let verdict = match charge {
        None => Verdict::Rejected,
        Some(_) if is_undone => return,
        Some(_) if is_left_to_recover => Verdict::Undone,
        Some(_) => Verdict::Completed,
    };
    let index = {
        let history = &mut host.enter().history;
        let settlements = &mut history.key_mut(identity).settlements;
        settlements.push(Settlement { period: host.now()..Duration::MAX, verdict, is_confirmed: false });
        settlements.len() - 1
    };

    let reply = match charge.filter(|_| verdict == Verdict::Completed) {
        Some(call) => engine.resolve(identity, fence).completed(&Receipt::settled(call)).await,
        None => engine.resolve(identity, fence).rejected().await,
    };
    let mut is_confirmed = matches!(reply, Ok(ResolveReply::Resolved));
    if is_confirmed && verdict == Verdict::Undone {
        is_confirmed = undo(engine, identity, operation.durability()).await;
    }

    let history = &mut host.enter().history;
    let settlement = &mut history.key_mut(identity).settlements[index];
    settlement.period.end = host.now();
    settlement.is_confirmed = is_confirmed;
}

/// Makes the outcome of a key unknown again, and returns whether that write has reached `level`.
async fn undo(engine: &Engine, identity: &Identity, level: Durability) -> bool {
    let Ok(InspectReply::Known(record)) = engine.inspect(identity).await else { return false };
    // A call has finished since the rejection. An operator would not discard its result.
    if matches!(record.status, Status::Completed | Status::Failed) {
        return false;
    }
    let reply = engine.amend(identity, Expected::of(&record)).durability(level).unknown().await;
    matches!(reply, Ok(AmendReply::Amended(_)))
}

#[tokio::test]
async fn an_undo_keeps_a_result_that_was_stored_after_the_rejection() {
    let engine = Engine::in_memory();
    let charge = async |receipt: u32| {
        engine.operation("charge").key("order").run(async |_| Ok::<_, idem_core::Error>(receipt)).await.unwrap()
    };
    assert_eq!(charge(1).await, 1);
    let identity = Identity::from_text("charge::order").unwrap();
    assert!(matches!(engine.inspect(&identity).await, Ok(InspectReply::Known(_))));
    assert!(!undo(&engine, &identity, Durability::Acknowledged).await);
    assert_eq!(charge(2).await, 1);
}
