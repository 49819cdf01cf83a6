//! 200 buyers of two tenants pay through worker processes with busy pools, which are killed 30 times.

mod buyers;
mod check;
mod fleet;
mod worker;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use idem::Identity;
use idem::admin::{InspectReply, Key, Status};
use tokio::sync::Mutex;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use self::buyers::Buyer;
use self::check::Fault;
use self::fleet::Fleet;
use crate::mock::Stage;
use crate::shop::{Shop, eventually};

const BUYERS: usize = 200;
const KILLS: usize = 30;
/// How long the provider and the mail server take to reply.
const LATENCY: Duration = Duration::from_millis(150);

/// Each run has dozens of processes, so several at once would overload the store, and few buyers would be charged.
static TURN: Mutex<()> = Mutex::const_new(());

#[derive(Clone, Copy)]
struct Setup {
    has_job: bool,
    has_webhook: bool,
    /// Whether the schema keeps its foreign keys, which refuse a change of the cart during the charge.
    locks_totals: bool,
}

const COMPLETE: Setup = Setup { has_job: true, has_webhook: true, locks_totals: true };

#[tokio::test]
#[ignore = "takes about a minute"]
async fn the_payment_holds_with_a_racing_webhook() {
    let Some(faults) = run(COMPLETE).await else { return };
    assert_eq!(faults, []);
}

#[tokio::test]
#[ignore = "takes about a minute"]
async fn the_payment_holds_without_a_webhook() {
    let Some(faults) = run(Setup { has_webhook: false, ..COMPLETE }).await else { return };
    assert_eq!(faults, []);
}

#[tokio::test]
#[ignore = "takes about a minute"]
async fn changed_totals_are_reported_with_a_racing_webhook() {
    let Some(faults) = run(Setup { locks_totals: false, ..COMPLETE }).await else { return };
    assert_eq!(faults, []);
}

#[tokio::test]
#[ignore = "takes about a minute"]
async fn changed_totals_are_reported_without_a_webhook() {
    let Some(faults) = run(Setup { locks_totals: false, has_webhook: false, ..COMPLETE }).await else { return };
    assert_eq!(faults, []);
}

#[tokio::test]
#[ignore = "takes about a minute"]
async fn without_the_job_and_the_webhook_charged_orders_are_not_credited() {
    let Some(faults) = run(Setup { has_job: false, has_webhook: false, ..COMPLETE }).await else { return };
    assert_ne!(faults, []);
    assert!(faults.iter().all(|(_, fault)| *fault == Fault::NotCredited), "{faults:?}");
}

/// Returns what went wrong for each order, or `None` if Postgres is missing.
async fn run(setup: Setup) -> Option<Vec<(String, Fault)>> {
    worker::run_if_requested().await;
    let _turn = TURN.lock().await;
    let shop = Shop::empty(LATENCY).await?;
    if !setup.locks_totals {
        shop.unlock_totals().await;
    }
    let buyers: Vec<_> = (0..BUYERS).map(Buyer::new).collect();
    for buyer in &buyers {
        buyer.place_order(&shop).await;
    }
    let fleet = Rc::new(Box::pin(Fleet::start(shop)).await);
    LocalSet::new().run_until(trade(&fleet, &buyers, setup)).await;

    // Once the leases of the killed workers have expired, every charge has ended or is blocked.
    sleep(worker::LEASE + Duration::from_secs(1)).await;
    let blocked = fleet.shop.blocked().await;
    if setup.has_job {
        fleet.shop.advance("6 minutes").await;
        fleet.run_job().await;
    }
    Some(check::orders(&fleet, &buyers, &blocked, setup).await)
}

/// Starts the buyers in groups, kills a worker for each group, and returns once all calls have ended.
async fn trade(fleet: &Rc<Fleet>, buyers: &[Buyer], setup: Setup) {
    let is_done = Cell::new(false);
    let mut events = fleet.shop.mock.events.subscribe();
    let shopping = async {
        let mut visits = Vec::new();
        for round in 0..KILLS {
            let group = &buyers[round * BUYERS / KILLS..(round + 1) * BUYERS / KILLS];
            visits.extend(group.iter().map(|buyer| spawn_local(buyer.clone().check_out(Rc::clone(fleet)))));
            fleet.kill(choose_victim(fleet, round).await).await;
        }
        join_all(visits).await.into_iter().for_each(Result::unwrap);
        is_done.set(true);
    };
    let webhooks = async {
        let mut deliveries = Vec::new();
        while setup.has_webhook && !is_done.get() {
            let Ok(event) = timeout(LATENCY, events.recv()).await else { continue };
            let event = event.expect("an event");
            if event.stage == Stage::Charged {
                deliveries.push(spawn_local(deliver_webhook(Rc::clone(fleet), event.reference)));
            }
        }
        join_all(deliveries).await.into_iter().for_each(Result::unwrap);
    };
    // The job does not wait for rows to be a minute old here, so that it races the buyers too.
    let job = async {
        while setup.has_job && !is_done.get() {
            sleep(Duration::from_secs(3)).await;
            fleet.run_job().await;
        }
    };
    tokio::join!(shopping, webhooks, job);
}

/// Delivers the event while the provider has yet to reply, and redelivers it twice if it fails.
async fn deliver_webhook(fleet: Rc<Fleet>, reference: String) {
    for _ in 0..3 {
        if fleet.pay(&reference, None).await == "Ok" {
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Waits until a worker is charging, is between a charge and its credit, or is mailing, or else picks any worker.
async fn choose_victim(fleet: &Fleet, round: usize) -> Option<usize> {
    let Some(stage) = [Some(Stage::Charged), Some(Stage::Replied), Some(Stage::Mailing), None][round % 4] else {
        sleep(Duration::from_millis(rand::random_range(0..500))).await;
        return None;
    };
    let event = timeout(Duration::from_secs(3), fleet.shop.mock.next(stage)).await.ok()?;
    if stage == Stage::Replied && fleet.is_running(event.worker) {
        let (tenant, order) = event.reference.split_once('/').unwrap().1.split_once('/').unwrap();
        let scope = Key::of(&tenant.parse::<i64>().unwrap()).unwrap();
        let identity = Identity::new("payments.charge", Some(&scope), &Key::of(order).unwrap());
        eventually("the receipt is stored", async || {
            let reply = fleet.shop.engine.inspect(&identity).await.unwrap();
            !matches!(reply, InspectReply::Known(known) if matches!(known.status, Status::InFlight { .. }))
        })
        .await;
    }
    Some(event.worker)
}
