//! The table of faults, and one run of a recipe on two replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::fleet::{self, Fleet, IS_STORE_DOWN};
use super::ledger::{Finding, LEDGER, Stage, perform};
use super::{Caller, Recipe};
use crate::downstream;

/// When the first call or the tick comes.
pub const START: Duration = Duration::from_secs(10);
/// In seconds, on both sides of the lease, of the scheduled job's retries, of its `TIME_LIMIT` and of its `CATCH_UP`.
const OUTAGES: [u64; 5] = [5, 45, 300, 1800, 5400];

/// Durations are in seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    HangUp,
    RollingDeploy,
    /// This one of the two replicas crashes, and is replaced.
    Crash(usize),
    /// All replicas crash, and start again after this time.
    AllCrash(u64),
    StoreDown(u64),
    DownstreamDown(u64),
    BadItem(Stage),
    /// The first request has no side effect, and never gets a response.
    NoResponse,
    /// Another caller starts at another replica.
    Duplicate,
}

#[derive(Debug, Clone, Copy)]
enum Moment {
    BeforeCall,
    BeforeEffect,
    JustAfterEffect,
    BeforeConfirmation,
    AfterConfirmation,
}

#[derive(Debug, Clone, Copy)]
pub struct Drill {
    pub fault: Fault,
    moment: Moment,
    /// How many seconds each item takes.
    pub work: u64,
}

impl Drill {
    pub(crate) fn all(work: u64) -> Vec<Self> {
        use Moment::{AfterConfirmation, BeforeCall, BeforeConfirmation, BeforeEffect, JustAfterEffect};
        let mut faults = vec![Fault::HangUp, Fault::RollingDeploy, Fault::Crash(0), Fault::Crash(1), Fault::Duplicate];
        for outage in OUTAGES {
            faults.extend([Fault::AllCrash(outage), Fault::StoreDown(outage), Fault::DownstreamDown(outage)]);
        }
        let mut drills = Vec::new();
        for moment in [BeforeCall, BeforeEffect, JustAfterEffect, BeforeConfirmation, AfterConfirmation] {
            drills.extend(faults.iter().map(|&fault| Self { fault, moment, work }));
        }
        let bad_items = [Stage::BeforeEffect, Stage::AfterEffect].map(Fault::BadItem);
        drills.extend(bad_items.map(|fault| Self { fault, moment: BeforeCall, work }));
        drills.push(Self { fault: Fault::NoResponse, moment: BeforeCall, work });
        drills
    }

    /// Returns whether only `release-check` runs this drill. Long work meets one deploy among the quick ones.
    pub(crate) fn is_slow(self) -> bool {
        match (self.fault, self.moment) {
            (Fault::RollingDeploy, Moment::BeforeConfirmation) => false,
            (Fault::AllCrash(60..) | Fault::StoreDown(60..) | Fault::DownstreamDown(60..), _) => true,
            _ => self.work != 12,
        }
    }

    /// Runs on a new thread, because the state of a drill is thread-local.
    pub(crate) fn run(self, recipe: &Recipe) -> BTreeSet<Finding> {
        std::thread::scope(|scope| scope.spawn(|| self.play(recipe)).join().expect("no drill panics"))
    }

    fn play(self, recipe: &Recipe) -> BTreeSet<Finding> {
        let work = Duration::from_secs(self.work);
        LEDGER.with_borrow_mut(|ledger| ledger.work = work);
        if let Some(stub) = recipe.effect {
            let has_several = recipe.items > 1;
            downstream::on(stub, move |request| {
                perform(if has_several { request.arguments.parse().expect("an item's number") } else { 0 })
            });
        }
        let mut fleet = Fleet::new(recipe.main);
        fleet.start_replica();
        fleet.start_replica();
        fleet.callers.spawn(call(recipe.caller, START, 0));

        let second = Duration::from_secs(1);
        fleet.run_for(match self.moment {
            Moment::BeforeCall => START.saturating_sub(second),
            Moment::BeforeEffect => START + work / 8,
            Moment::JustAfterEffect => START + work / 4 + second,
            Moment::BeforeConfirmation => START + work * 4 / 5,
            Moment::AfterConfirmation => START + work + second,
        });
        self.inject(&mut fleet, recipe);
        fleet.run_until(work * 6 + 600 * second, |_| LEDGER.with_borrow(|ledger| ledger.is_done(recipe.items)));
        // A repeat can also follow the report, once a lease has expired and a caller has retried.
        fleet.run_for(work / 4 + 100 * second);
        LEDGER.with_borrow(|ledger| ledger.findings(recipe.items))
    }

    fn inject(self, fleet: &mut Fleet, recipe: &Recipe) {
        match self.fault {
            Fault::HangUp => fleet::hang_up(),
            Fault::RollingDeploy => {
                for _ in 0..2 {
                    fleet.start_replica();
                    fleet.stop_oldest();
                }
            }
            Fault::Crash(replica) => {
                fleet.kill(replica);
                fleet.start_replica();
            }
            Fault::AllCrash(outage) => {
                fleet.kill(1);
                fleet.kill(0);
                fleet.run_for(Duration::from_secs(outage));
                fleet.start_replica();
                fleet.start_replica();
            }
            Fault::StoreDown(outage) => {
                IS_STORE_DOWN.set(true);
                fleet.run_for(Duration::from_secs(outage));
                IS_STORE_DOWN.set(false);
            }
            Fault::DownstreamDown(outage) => {
                LEDGER.with_borrow_mut(|ledger| ledger.is_down = true);
                fleet.run_for(Duration::from_secs(outage));
                LEDGER.with_borrow_mut(|ledger| ledger.is_down = false);
            }
            Fault::BadItem(stage) => LEDGER.with_borrow_mut(|ledger| ledger.bad_item = Some(stage)),
            Fault::NoResponse => LEDGER.with_borrow_mut(|ledger| ledger.ignores_next = true),
            Fault::Duplicate => {
                // A replica that starts fires the scheduled job's tick again.
                fleet.start_replica();
                fleet.callers.spawn(call(recipe.caller, Duration::ZERO, 1));
            }
        }
    }
}

/// Sends the caller's request after `delay`, and retries it on one replica after another until it succeeds.
async fn call(caller: Option<Caller>, delay: Duration, first_replica: usize) {
    let Some(Caller { request, timeout, pause }) = caller else { return };
    sleep(delay).await;
    for retries in 0.. {
        if fleet::request(first_replica + retries, Duration::from_secs(timeout), request(retries > 0)).await {
            return;
        }
        sleep(Duration::from_secs(pause)).await;
    }
}
