//! Seeded random orders of two tenants, with crashes, new totals, late charges, webhooks and lost records.
//!
//! A late charge appears within its round, and before any loss of records, as the example's README requires.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use sqlx::error::DatabaseError;

use crate::early_lookup::POINTS;
use crate::process::{Call, Code};
use crate::shop::{DEPLOYMENT, Shop, eventually};
use crate::store::Mark;
use crate::{only_recover, plain};

const ORDERS: i64 = 12;
const ROUNDS: i64 = 6;

struct Order {
    tenant: i64,
    id: String,
    reference: String,
}

struct Run {
    shop: Shop,
    code: Code,
    rng: StdRng,
    /// How often each kind of fault has occurred.
    faults: BTreeMap<&'static str, usize>,
}

impl Run {
    fn count(&mut self, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
    }

    async fn change_total(&mut self, order: &Order) {
        let sql = "UPDATE orders SET cents = cents + 100 WHERE tenant = $1 AND id = $2";
        match sqlx::query(sql).bind(order.tenant).bind(&order.id).execute(&self.shop.db).await {
            Ok(_) => self.count("new total"),
            Err(error) => {
                assert!(error.as_database_error().is_some_and(DatabaseError::is_foreign_key_violation), "{error}");
                self.count("locked total");
            }
        }
    }

    /// Makes one call for `order`, and interrupts it. Returns what the store held at that moment.
    async fn visit(&mut self, order: &Order) -> Mark {
        if self.rng.random_bool(0.4) {
            self.change_total(order).await;
        }
        let card = *["visa", "visa", "lost", "late", "late", "dropped", "expired"].choose(&mut self.rng).unwrap();
        let call = if self.rng.random_bool(0.3) && self.shop.mock.find(&order.reference).is_some() {
            Call::Webhook { reference: order.reference.clone() }
        } else {
            Call::Pay { tenant: order.tenant, order: order.id.clone(), card }
        };
        let (position, crashes) = (self.rng.random_range(0..POINTS), self.rng.random_bool(0.5));
        let paused = self.shop.pause(self.code, call, position).await;
        let mark = self.shop.mark().await;
        if let Some(paused) = paused {
            self.change_total(order).await;
            if crashes {
                self.count("crash");
                paused.kill().await;
            } else {
                paused.resume().await;
            }
        }
        mark
    }

    async fn round(&mut self, orders: &[Order], round: i64) {
        let mut marks = Vec::new();
        for order in orders {
            if self.rng.random_bool(0.7) {
                marks.push(self.visit(order).await);
            }
        }
        // Each advance outlasts the lease of a crashed call, for which the job would otherwise wait.
        if round % 3 == 0 {
            self.job_after("1 minute").await;
        }
        for _ in 0..self.shop.mock.process_late_requests() {
            self.count("late charge");
        }
        if round % 3 == 1 && !marks.is_empty() {
            let mark = marks.swap_remove(self.rng.random_range(0..marks.len()));
            self.shop.lose_records_since(mark).await;
            self.count("power loss");
        } else if round % 3 == 2 {
            self.shop.lose_records_since(Mark::default()).await;
            // These buyers return before the job has credited their earlier charges.
            for Order { tenant, id, .. } in orders {
                if self.rng.random_bool(0.5) {
                    let retry = Call::Pay { tenant: *tenant, order: id.clone(), card: "visa" };
                    self.shop.call(self.code, retry).await.unwrap();
                }
            }
        }
        let minutes = self.rng.random_range(1..12);
        self.job_after(&format!("{minutes} minutes")).await;
    }

    async fn job_after(&self, interval: &str) {
        self.shop.advance(interval).await;
        self.shop.call(self.code, Call::Job).await.unwrap();
    }

    /// Returns whether the order was charged, credited and mailed for its total, or was left untouched.
    async fn is_balanced(&self, order: &Order) -> bool {
        let sql = "SELECT cents, receipt, array(SELECT cents FROM credits WHERE (tenant, order_id) = ($1, $2))
            FROM orders WHERE (tenant, id) = ($1, $2)";
        let query = sqlx::query_as(sql).bind(order.tenant).bind(&order.id);
        let (total, receipt, credits): (i64, Option<String>, Vec<i64>) = query.fetch_one(&self.shop.db).await.unwrap();
        let mock = &self.shop.mock;
        let expected = if receipt.is_some() { vec![total] } else { vec![] };
        (&mock.charges(&order.reference), &credits) == (&expected, &expected)
            && receipt == mock.find(&order.reference)
            && receipt.is_none_or(|receipt| mock.mails().contains(&receipt))
    }
}

/// Returns the reference and the number of charges of each order that does not balance against the provider's charges.
async fn unbalanced(shop: Shop, code: Code, seed: u64) -> Vec<(String, usize)> {
    let mut run = Run { shop, code, rng: StdRng::seed_from_u64(seed), faults: BTreeMap::new() };
    let mut orders = Vec::new();
    for round in 0..ROUNDS {
        for number in round * ORDERS / 2..(round + 1) * ORDERS / 2 {
            let (tenant, id) = (1 + number % 2, format!("order-{}", number / 2));
            run.shop.place_order(tenant, &id).await;
            orders.push(Order { reference: format!("{DEPLOYMENT}/{tenant}/{id}"), tenant, id });
        }
        // The buyers of an order stay for two rounds, and then leave the rest to the job.
        let recent = orders.len().saturating_sub(usize::try_from(ORDERS).unwrap());
        run.round(&orders[recent..], round).await;
    }
    eventually("no row is pending", async || {
        run.job_after("1 hour").await;
        run.shop.pending().await.is_empty()
    })
    .await;
    assert_eq!(run.shop.blocked().await, [""; 0], "seed {seed}");
    // A run proves little unless its faults have occurred. Late charges are too rare to require of every seed.
    for fault in ["crash", "new total", "locked total", "power loss"] {
        assert!(run.faults.contains_key(fault), "seed {seed}: {:?}", run.faults);
    }

    let mut wrong = Vec::new();
    for order in orders {
        if !run.is_balanced(&order).await {
            let charges = run.shop.mock.charges(&order.reference).len();
            wrong.push((order.reference, charges));
        }
    }
    wrong
}

async fn the_books_balance(start: impl AsyncFn() -> Option<Shop>, seeds: impl Iterator<Item = u64>) {
    for seed in seeds {
        let Some(shop) = start().await else { return };
        assert_eq!(Box::pin(unbalanced(shop, plain::call, seed)).await, [], "seed {seed}");
    }
}

#[tokio::test]
async fn the_books_balance_on_postgres() {
    the_books_balance(Shop::start, 0..1).await;
}

#[tokio::test]
async fn the_books_balance_on_redis() {
    the_books_balance(Shop::on_redis, 1..2).await;
}

#[tokio::test]
#[ignore = "takes a few minutes"]
async fn the_books_balance_with_more_seeds() {
    the_books_balance(Shop::start, 2..8).await;
    the_books_balance(Shop::on_redis, 8..14).await;
}

#[tokio::test]
async fn without_the_lookup_in_the_body_they_do_not() {
    let Some(shop) = Shop::on_redis().await else { return };
    let wrong = Box::pin(unbalanced(shop, only_recover::call, 1)).await;
    assert!(wrong.iter().any(|(_, charges)| *charges > 1), "no order was charged twice: {wrong:?}");
}
