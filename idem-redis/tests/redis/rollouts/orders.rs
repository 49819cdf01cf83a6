//! A shop that charges a steady stream of orders with the engine's default settings, and counts each order's charges.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::http::{Request, StatusCode};
use axum::routing::post;
use futures_util::future::join_all;
use idem::http::IdempotencyLayer;
use idem::{Engine, Error, ErrorKind, Policy, idempotent};
use test_support::expect_within;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tower::ServiceExt as _;

const ORDER_INTERVAL: Duration = Duration::from_millis(50);
const PROVIDER_LATENCY: Duration = Duration::from_millis(100);
const CALLER_TIMEOUT: Duration = Duration::from_secs(3);

/// How the shop makes its call with `at_most_once`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Timeout,
    Detached,
    Step,
    Route,
}

/// How often each order has been charged.
#[derive(Clone, Default)]
struct Charges(Arc<Mutex<HashMap<usize, usize>>>);

impl Charges {
    async fn add(&self, order: usize) {
        *self.0.lock().unwrap().entry(order).or_default() += 1;
        sleep(PROVIDER_LATENCY).await;
    }

    fn orders(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

#[idempotent(name = "charge", engine = engine, key = order, skip(engine, charges), at_most_once)]
async fn charge(engine: &Engine, charges: &Charges, order: usize) -> Result<(), Error> {
    charges.add(order).await;
    Ok(())
}

#[idempotent(name = "detached", engine = engine, key = order, skip(engine, charges), at_most_once, detach)]
async fn charge_detached(engine: &Engine, charges: Charges, order: usize) -> Result<(), Error> {
    charges.add(order).await;
    Ok(())
}

#[idempotent(name = "checkout", engine = engine, key = order, skip(engine, charges))]
async fn check_out(engine: &Engine, charges: &Charges, order: usize) -> Result<(), Error> {
    charge(engine, charges, order).await
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Paid,
    /// The key has the claim of an earlier attempt.
    Blocked,
    Failed,
}

#[derive(Clone)]
struct Till {
    engine: Engine,
    charges: Charges,
    routes: Router,
    kind: Kind,
}

impl Till {
    fn new(engine: Engine, kind: Kind) -> Self {
        let charges = Charges::default();
        let handler = {
            let charges = charges.clone();
            async move |Path(order): Path<usize>| charges.add(order).await
        };
        let layer = IdempotencyLayer::shared(&engine).name("route").policy(Policy::inherit().at_most_once());
        Self { engine, charges, routes: Router::new().route("/{order}", post(handler)).route_layer(layer), kind }
    }

    async fn deliver(self, order: usize) -> Delivery {
        let Self { engine, charges, routes, kind } = self;
        let result = match kind {
            Kind::Timeout => timeout(CALLER_TIMEOUT, charge(&engine, &charges, order)).await,
            Kind::Detached => Ok(charge_detached(&engine, charges, order).await),
            Kind::Step => Ok(check_out(&engine, &charges, order).await),
            Kind::Route => {
                let request = Request::post(format!("/{order}")).header("idempotency-key", format!("{order:032}"));
                let Ok(response) = routes.oneshot(request.body(String::new()).unwrap()).await;
                return match response.status() {
                    StatusCode::OK => Delivery::Paid,
                    StatusCode::SERVICE_UNAVAILABLE => Delivery::Failed,
                    _ => Delivery::Blocked,
                };
            }
        };
        match result.map(|result| result.map_err(|error| error.kind())) {
            Ok(Ok(())) => Delivery::Paid,
            Ok(Err(ErrorKind::InFlight | ErrorKind::UnknownOutcome)) => Delivery::Blocked,
            _ => Delivery::Failed,
        }
    }

    /// Delivers new orders until `stop` fires, and returns the result of each.
    async fn deliver_steadily(self, mut stop: oneshot::Receiver<()>) -> Vec<Delivery> {
        let mut ticks = interval(ORDER_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut deliveries = JoinSet::new();
        while stop.try_recv().is_err() {
            ticks.tick().await;
            deliveries.spawn(self.clone().deliver(deliveries.len()));
        }
        deliveries.join_all().await
    }

    /// Delivers an order until the store gives a verdict.
    async fn redeliver(&self, order: usize) -> Delivery {
        for _ in 0..30 {
            match self.clone().deliver(order).await {
                Delivery::Failed => sleep(Duration::from_secs(1)).await,
                verdict => return verdict,
            }
        }
        panic!("order {order} still fails long after the last event");
    }
}

pub(super) struct Shop {
    runtime: Runtime,
    till: Till,
    stop: oneshot::Sender<()>,
    load: JoinHandle<Vec<Delivery>>,
}

impl Shop {
    pub(super) fn open(engine: Engine, kind: Kind) -> Self {
        let runtime = Runtime::new().unwrap();
        let till = Till::new(engine, kind);
        let (stop, stopped) = oneshot::channel();
        let load = runtime.spawn(till.clone().deliver_steadily(stopped));
        Self { runtime, till, stop, load }
    }

    /// Waits until the shop has charged another two seconds' worth of orders.
    pub(super) fn await_charges(&self) {
        let before = self.till.charges.orders();
        expect_within(Duration::from_mins(1), || self.till.charges.orders() > before + 40);
    }

    pub(super) fn close_and_redeliver(self) -> Report {
        let Self { runtime, till, stop, load } = self;
        stop.send(()).unwrap();
        runtime.block_on(async {
            let firsts = load.await.unwrap();
            let orders: Vec<_> = (0..firsts.len()).collect();
            let mut blocked = 0;
            for batch in orders.chunks(50) {
                let verdicts = join_all(batch.iter().map(|order| till.redeliver(*order))).await;
                blocked += verdicts.iter().filter(|verdict| **verdict == Delivery::Blocked).count();
            }
            let failed = firsts.iter().filter(|delivery| **delivery != Delivery::Paid).count();
            let repeats = till.charges.0.lock().unwrap().values().filter(|charges| **charges > 1).count();
            Report { orders: orders.len(), failed, blocked, repeats }
        })
    }
}

pub(super) struct Report {
    orders: usize,
    failed: usize,
    blocked: usize,
    pub(super) repeats: usize,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { orders, failed, blocked, repeats } = self;
        write!(f, "{orders} orders, {failed} failed calls, {blocked} blocked keys, {repeats} repeats")
    }
}
