//! A step that must not repeat does not run again because its record expired while its caller was being retried.

mod batches;
mod expiry;
mod faults;

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use futures_util::future::join_all;
use idem_core::protocol::{Expected, InspectReply, Inspection};
use idem_core::{Call, Engine, Error, ErrorKind, Errors, Fallback, Identity, Key, MemoryStore, OnCrash, Policy};
use tokio::time::{sleep, timeout};

use crate::support::scripted::Scripted;

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const PLAIN: Policy = Policy::inherit();
const ONCE: Policy = Policy::inherit().at_most_once();
const BLOCKED: Result<(), Failed> = Err(Failed::Idem(ErrorKind::UnknownOutcome));

#[derive(Debug, PartialEq)]
enum Failed {
    Warehouse,
    Idem(ErrorKind),
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self::Idem(error.kind())
    }
}

/// Fulfils an order, which charges it and then calls a warehouse.
struct Shop {
    engine: Engine,
    caller: Policy,
    step: Policy,
    charges: Cell<u32>,
}

impl Shop {
    fn new(caller: Policy, step: Policy) -> Self {
        Self { engine: Engine::in_memory(), caller, step, charges: Cell::new(0) }
    }

    fn on(engine: Engine) -> Self {
        Self { engine, ..Self::new(PLAIN, ONCE) }
    }

    fn call(&self, name: &'static str, policy: Policy) -> Call {
        self.engine.operation(name).policy(policy).key("order")
    }

    #[expect(clippy::unnecessary_wraps, reason = "it is the body of a call")]
    fn pay(&self) -> Result<u32, Failed> {
        self.charges.set(self.charges.get() + 1);
        Ok(self.charges.get())
    }

    async fn charge(&self) -> Result<u32, Failed> {
        Box::pin(self.call("charge", self.step).run(async |_| self.pay())).await
    }

    async fn attempt(&self, body: impl Future<Output = Result<(), Failed>>) -> Result<(), Failed> {
        Box::pin(self.call("fulfil", self.caller).run(async |_| body.await)).await
    }

    async fn fail(&self) -> Result<(), Failed> {
        self.attempt(async { self.charge().await.and(Err(Failed::Warehouse)) }).await
    }

    async fn succeed(&self) -> Result<(), Failed> {
        self.attempt(async { self.charge().await.map(drop) }).await
    }

    /// Retries hourly while the warehouse is down, and returns the last result.
    async fn fail_for(&self, hours: u32) -> Result<(), Failed> {
        for _ in 0..hours {
            let _ = self.fail().await;
            sleep(HOUR).await;
        }
        self.fail().await
    }

    /// Leaves an attempt after its step without running a destructor, as a killed process does.
    async fn crash(&self) {
        let caller = self.caller.max_run(Duration::from_secs(1));
        let body = async |_| self.charge().await.and(pending::<Result<(), Failed>>().await);
        let mut call = Box::pin(self.call("fulfil", caller).run(body));
        assert!(timeout(Duration::from_secs(1), &mut call).await.is_err());
        std::mem::forget(call);
    }

    async fn record(&self, name: &'static str) -> (Identity, Inspection) {
        let identity = Identity::new(name, None, &Key::of("order").expect("not blank"));
        let InspectReply::Known(known) = self.engine.inspect(&identity).await.expect("a reply") else {
            panic!("no record")
        };
        (identity, known)
    }

    async fn lists(&self) -> usize {
        self.engine.list(Some("idem.steps".into())).next_page().await.expect("a reply").map_or(0, |page| page.len())
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_step_is_blocked_until_an_operator_resolves_it() {
    for step in [ONCE, PLAIN.on_crash(OnCrash::Refuse)] {
        let shop = Shop::new(PLAIN, step);
        assert_eq!(shop.fail_for(60).await, BLOCKED);
        assert_eq!(shop.succeed().await, BLOCKED);

        let (charge, blocked) = shop.record("charge").await;
        assert!(blocked.lasts_until_resolved());
        shop.engine.resolve(&charge, blocked.fence).completed(&1_u32).await.unwrap();
        assert_eq!(shop.lists().await, 1);
        assert_eq!(shop.succeed().await, Ok(()));
        assert_eq!((shop.charges.get(), shop.lists().await), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_step_is_looked_up_in_the_same_retry() {
    let shop = Shop::new(PLAIN, PLAIN);
    let lookups = Cell::new(0);
    let lookup = async || {
        lookups.set(lookups.get() + 1);
        Ok(Some(1))
    };
    for _ in 0..60 {
        let step = async { shop.call("charge", PLAIN).recover(lookup).at_once().run(async |_| shop.pay()).await };
        assert_eq!(shop.attempt(async { step.await.and(Err(Failed::Warehouse)) }).await, Err(Failed::Warehouse));
        sleep(HOUR).await;
    }
    assert_eq!((shop.charges.get(), lookups.get()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn the_lookup_of_an_expired_step_waits_for_recover_after() {
    let shop = Shop::new(PLAIN, PLAIN);
    let mut results = Vec::new();
    for _ in 0..3 {
        let call = shop.call("charge", PLAIN).recover(async || Ok(Some(1))).after(HOUR / 2);
        let step = async { call.run(async |_| shop.pay()).await };
        results.push(shop.attempt(async { step.await.and(Err(Failed::Warehouse)) }).await.unwrap_err());
        sleep(HOUR * 13).await;
        let _ = shop.attempt(async { Err(Failed::Warehouse) }).await;
        sleep(HOUR * 13).await;
    }
    assert_eq!(results, [Failed::Warehouse, Failed::Idem(ErrorKind::InFlight), Failed::Warehouse]);
    assert_eq!(shop.charges.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_step_that_may_repeat_or_whose_key_is_reused_runs_again() {
    for step in [PLAIN, ONCE.expire_unresolved(), ONCE.retention(HOUR * 47 / 2)] {
        let shop = Shop::new(PLAIN, step);
        assert_eq!(shop.fail_for(60).await, Err(Failed::Warehouse));
        assert_eq!((shop.charges.get(), shop.lists().await), (3, 0), "{step:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_daily_reminder_inside_hourly_events_runs_daily() {
    let shop = Shop::new(PLAIN, ONCE);
    // Each event fails twice, and succeeds after the next two have begun.
    for hour in 0..100_u32 {
        for (event, result) in [(hour + 2, Err(Failed::Warehouse)), (hour + 1, Err(Failed::Warehouse)), (hour, Ok(()))]
        {
            let is_last = result.is_ok();
            let event = shop.engine.operation("event").key(&event);
            let result = event.run(async |_| shop.charge().await.and(result)).await;
            assert_eq!(result, if is_last { Ok(()) } else { Err(Failed::Warehouse) }, "hour {hour}");
        }
        sleep(HOUR + Duration::from_secs(1)).await;
    }
    assert_eq!(shop.charges.get(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_caller_does_not_block_a_step_that_another_call_ran() {
    let shop = Shop::new(PLAIN, ONCE);
    shop.charge().await.unwrap();
    sleep(HOUR * 23).await;
    assert_eq!((shop.fail_for(2).await, shop.charges.get()), (Err(Failed::Warehouse), 2));
}

#[tokio::test(start_paused = true)]
async fn a_first_success_sends_nothing_more_and_neither_do_calls_without_steps() {
    let store = Scripted::default();
    let shop = Shop::on(Engine::new(store.clone()));
    assert_eq!(shop.succeed().await, Ok(()));
    assert_eq!(store.requests(), 0);

    let shop = Shop { step: PLAIN, ..Shop::on(Engine::new(store.clone())) };
    sleep(DAY * 2).await;
    assert_eq!(shop.fail_for(2).await, Err(Failed::Warehouse));
    assert_eq!((shop.succeed().await, store.requests()), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn the_run_after_an_operator_has_freed_the_caller_is_a_retry() {
    for caller in [ONCE, PLAIN.max_attempts(1.try_into().unwrap())] {
        for forgets in [false, true] {
            let shop = Shop::new(caller, ONCE);
            assert_eq!(shop.fail().await, Err(Failed::Warehouse));
            sleep(HOUR * 23).await;
            let (fulfil, record) = shop.record("fulfil").await;
            if forgets {
                shop.engine.amend(&fulfil, Expected::of(&record)).forget().await.unwrap();
            } else {
                shop.engine.resolve(&fulfil, record.fence).run_again().await.unwrap();
            }
            sleep(HOUR * 2).await;
            assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1), "{caller:?}, {forgets}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_can_let_a_listed_step_run_again() {
    for change in ["forget its result", "rejected", "run_again"] {
        let shop = Shop::new(PLAIN, ONCE);
        let _ = shop.fail_for(if change == "forget its result" { 1 } else { 30 }).await;
        let (charge, record) = shop.record("charge").await;
        match change {
            "rejected" => drop(shop.engine.resolve(&charge, record.fence).rejected().await.unwrap()),
            "run_again" => drop(shop.engine.resolve(&charge, record.fence).run_again().await.unwrap()),
            _ => drop(shop.engine.amend(&charge, Expected::of(&record)).forget().await.unwrap()),
        }
        assert_eq!((shop.succeed().await, shop.charges.get()), (Ok(()), 2), "{change}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_an_operator_has_completed_does_not_run_again_once_it_expires() {
    for fault in ["an error", "a timeout", "another call's error"] {
        let shop = Shop::new(PLAIN, ONCE);
        let charge = shop.call("charge", ONCE).run(async |_| {
            shop.pay()?;
            sleep(Duration::from_secs(2)).await;
            Err::<u32, _>(Failed::Warehouse)
        });
        let failed = match fault {
            "an error" => shop.attempt(async { charge.await.map(drop) }).await,
            "a timeout" => {
                shop.attempt(async { timeout(Duration::from_secs(1), charge).await.map(drop).or(BLOCKED) }).await
            }
            _ => {
                charge.await.unwrap_err();
                shop.succeed().await
            }
        };
        failed.unwrap_err();
        sleep(HOUR).await;
        let (charge, record) = shop.record("charge").await;
        shop.engine.resolve(&charge, record.fence).completed(&1_u32).await.unwrap();
        // The result of a key that was blocked is kept for a week.
        assert_eq!((shop.fail_for(24 * 8).await, shop.charges.get()), (BLOCKED, 1), "{fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_is_declined_after_an_unknown_outcome_is_not_blocked_again() {
    let shop = Shop::new(PLAIN, ONCE);
    let attempt = async |is_declined: fn(&Failed) -> bool| {
        let call = shop.call("charge", ONCE);
        let step = call.errors(Errors::new().reject(is_declined)).run(async |_| Err::<(), _>(Failed::Warehouse));
        shop.attempt(step).await
    };
    attempt(|_| false).await.unwrap_err();
    let (charge, record) = shop.record("charge").await;
    shop.engine.resolve(&charge, record.fence).rejected().await.unwrap();
    for _ in 0..60 {
        assert_eq!(attempt(|_| true).await, Err(Failed::Warehouse));
        sleep(HOUR).await;
    }
    assert_eq!((shop.succeed().await, shop.charges.get()), (Ok(()), 1));
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_always_crashes_remembers_the_steps_that_it_replays() {
    let shop = Shop::new(PLAIN, ONCE);
    for _ in 0..2 {
        shop.crash().await;
        sleep(HOUR * 13).await;
    }
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_success_after_a_crash_leaves_no_list() {
    let shop = Shop::new(PLAIN, ONCE);
    shop.crash().await;
    sleep(HOUR).await;
    assert_eq!((shop.succeed().await, shop.charges.get(), shop.lists().await), (Ok(()), 1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_caller_remembers_its_steps() {
    let shop = Shop::new(PLAIN, ONCE);
    let hangs = shop.attempt(async { shop.charge().await.and(pending().await) });
    assert!(timeout(HOUR * 2, hangs).await.is_err());
    sleep(HOUR * 23).await;
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_step_that_finishes_after_its_caller_has_failed_is_remembered() {
    let shop = Shop::new(PLAIN, ONCE);
    let mut step = Box::pin(async {
        let body = async |_| {
            sleep(Duration::from_secs(5)).await;
            shop.pay()
        };
        shop.call("charge", ONCE).run(body).await
    });
    let gives_up = async { timeout(Duration::from_secs(1), &mut step).await.map(drop).or(Err(Failed::Warehouse)) };
    assert_eq!(shop.attempt(gives_up).await, Err(Failed::Warehouse));
    assert_eq!(step.await, Ok(1));
    sleep(HOUR).await;
    assert_eq!((shop.fail_for(30).await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_step_below_a_plain_call_is_remembered_for_months() {
    let shop = Shop::new(PLAIN, ONCE);
    let pay = async || shop.call("pay", PLAIN.retention(DAY)).run(async |_| shop.charge().await).await;
    assert!(shop.attempt(async { pay().await.and(Err(Failed::Warehouse)) }).await.is_err());
    // These retries fail before they reach the step.
    for _ in 0..200 {
        sleep(DAY / 2).await;
        assert_eq!(shop.attempt(async { Err(Failed::Warehouse) }).await, Err(Failed::Warehouse));
    }
    assert_eq!((shop.attempt(async { pay().await.map(drop) }).await, shop.charges.get()), (BLOCKED, 1));

    // Both callers have found the step blocked, and only the outer one succeeds.
    assert_eq!(shop.lists().await, 2);
    assert_eq!(shop.attempt(async { Ok(()) }).await, Ok(()));
    assert_eq!(shop.lists().await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_list_holds_a_thousand_steps() {
    let shop = Shop::new(PLAIN, ONCE);
    let charge = |item: u32| shop.engine.operation("charge").key(&item).at_most_once().run(async |_| shop.pay());
    for items in [1010, 1020, 1020, 1020] {
        let batch = async {
            join_all((0..items).map(charge)).await;
            Err(Failed::Warehouse)
        };
        assert_eq!(shop.attempt(batch).await, Err(Failed::Warehouse));
        sleep(HOUR * 13).await;
    }
    // Each of the last twenty items has run twice.
    assert_eq!(shop.charges.get(), 1040);
}

#[tokio::test(start_paused = true)]
async fn a_list_is_found_after_a_rename_and_after_a_move() {
    for is_move in [false, true] {
        let old = MemoryStore::new();
        let before = Shop::on(Engine::new(old.clone()));
        assert_eq!(before.fail_for(20).await, Err(Failed::Warehouse));
        sleep(HOUR * 5).await;

        let renames = Fallback::new().renamed("fulfil", "fulfil.new").renamed("charge", "charge.new");
        let builder = if is_move {
            Engine::builder(MemoryStore::new()).fallback(renames.store(old))
        } else {
            Engine::builder(old).fallback(renames)
        };
        let after = Shop::on(builder.build().unwrap());
        let charge = async |_| after.call("charge.new", ONCE).run(async |_| after.pay()).await.map(drop);
        assert_eq!(Box::pin(after.call("fulfil.new", PLAIN).run(charge)).await, BLOCKED, "{is_move}");
        assert_eq!(after.charges.get(), 0);
    }
}
