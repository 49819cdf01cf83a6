//! Outcomes that are held during their lease, while the store loses their records or an operator changes them.

use idem_core::protocol::{Expected, InspectReply, Step, Write};
use idem_core::{Identity, Key};
use tokio::time::timeout;

use super::*;

fn identity(order: u32) -> Identity {
    Identity::new("pay", None, &Key::of(&order).expect("not blank"))
}

impl Flaky {
    async fn overwrite(&self, order: u32, write: Write) {
        let step = Step { reply: (), write };
        idem_core::store::RecordStore::update(&self.0.memory, &identity(order), |_| step.clone()).await.expect("room");
    }

    /// Ends a call with `result` while the store refuses writes, and leaves its outcome to the background.
    async fn hold(&self, call: Call, result: Result<&'static str, Failed>) {
        self.0.refused_writes.store(u32::MAX, Relaxed);
        let _ = timeout(SECOND, call.run(async |_| result.map(str::to_owned))).await;
        sleep(SECOND).await;
    }

    fn accept_writes(&self) {
        self.0.refused_writes.store(0, Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn retries_replay_the_results_whose_records_are_lost() {
    let store = Flaky::default();
    let engine = Engine::new(store.clone());
    join_all((0..20).map(|order| store.hold(call(&engine, Policy::new(), order), Ok("first")))).await;
    for order in 0..20 {
        store.overwrite(order, Write::Delete).await;
    }
    store.accept_writes();
    for result in join_all((0..20).map(|order| retry(call(&engine, Policy::new(), order)))).await {
        assert_eq!(result, Ok("first".to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_restores_an_unknown_outcome_whose_record_is_lost() {
    let store = Flaky::default();
    let engine = Engine::new(store.clone());
    let once = || call(&engine, Policy::new().at_most_once(), 1);
    store.hold(once(), Err(Failed::Provider)).await;
    store.overwrite(1, Write::Delete).await;
    store.accept_writes();
    assert_eq!(retry(once()).await, Err(Failed::Idem(ErrorKind::UnknownOutcome)));
}

#[tokio::test(start_paused = true)]
async fn a_retry_replays_its_result_after_a_failover_to_an_earlier_attempt() {
    let store = Flaky::default();
    let engine = Engine::new(store.clone());
    let pay = || call(&engine, Policy::new(), 1);
    pay().run(async |_| Err::<String, _>(Failed::Provider)).await.unwrap_err();
    let record = engine.read(&identity(1)).await.unwrap().record.unwrap();
    store.hold(pay(), Ok("first")).await;
    store.overwrite(1, Write::Put { record, life: 60_000 }).await;
    store.accept_writes();
    assert_eq!(retry(pay()).await, Ok("first".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_does_not_send_a_result_whose_lease_still_holds_the_key() {
    let store = Flaky::default();
    let engine = Engine::new(store.clone());
    store.hold(call(&engine, Policy::new(), 1), Ok("first")).await;
    assert_eq!(retry(call(&engine, Policy::new(), 1)).await, Err(Failed::Idem(ErrorKind::InFlight)));
}

#[tokio::test(start_paused = true)]
async fn a_held_result_that_an_operator_has_forgotten_or_erased_does_not_come_back() {
    for change in ["forget the claim", "forget the result", "erase"] {
        let store = Flaky::default();
        let engine = Engine::new(store.clone());
        let pay = || call(&engine, Policy::new(), 1);
        store.hold(pay(), Ok("first")).await;
        if change != "forget the claim" {
            store.0.loses_replies_to_results.store(true, Relaxed);
            store.accept_writes();
            sleep(SECOND * 2).await;
        }

        let identity = identity(1);
        let InspectReply::Known(record) = engine.inspect(&identity).await.unwrap() else { panic!("no record") };
        let amending = engine.amend(&identity, Expected::of(&record));
        if change == "erase" { amending.erase().await } else { amending.forget().await }.unwrap();
        store.0.loses_replies_to_results.store(false, Relaxed);
        store.accept_writes();

        let expected =
            if change == "erase" { Err(Failed::Idem(ErrorKind::ResultNotKept)) } else { Ok("again".to_owned()) };
        assert_eq!(retry(pay()).await, expected, "{change}");
        sleep(LEASE).await;
        assert_eq!(retry(pay()).await, expected, "{change}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_result_that_can_no_longer_be_restored_does_not_hold_its_key() {
    let store = Flaky::default();
    let engine = Engine::new(store.clone());
    store.hold(call(&engine, Policy::new(), 1), Ok("first")).await;
    store.set_down(true);
    sleep(LEASE * 2).await;
    store.overwrite(1, Write::Delete).await;
    store.set_down(false);
    assert_eq!(retry(call(&engine, Policy::new(), 1)).await, Ok("again".to_owned()));
}
