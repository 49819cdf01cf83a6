//! What each buyer does.

use std::rc::Rc;
use std::time::{Duration, Instant};

use sqlx::error::DatabaseError;
use tokio::time::sleep;

use super::fleet::Fleet;
use crate::mock::Stage;
use crate::shop::{DEPLOYMENT, LIMIT, Shop};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Habit {
    ClicksOnce,
    /// Clicks once, and the provider charges the card but never replies.
    ClicksOnceAndTimesOut,
    /// Double-clicks, and retries for as long as that can help. So do the following ones.
    Retries,
    IsDeclinedFirst,
    ChangesTheCart,
}

#[derive(Clone)]
pub(super) struct Buyer {
    pub(super) tenant: i64,
    pub(super) order: String,
    pub(super) habit: Habit,
    /// No two orders have the same total, so an amount also shows whose it is.
    cents: i64,
}

impl Buyer {
    /// Two consecutive buyers have the same order ID at different tenants.
    pub(super) fn new(number: usize) -> Self {
        let habit = match number % 8 {
            0 if number.is_multiple_of(40) => Habit::ClicksOnceAndTimesOut,
            0 | 3 | 4 | 7 => Habit::ClicksOnce,
            1 | 2 => Habit::Retries,
            5 => Habit::IsDeclinedFirst,
            _ => Habit::ChangesTheCart,
        };
        let number = i64::try_from(number).unwrap();
        Self { tenant: 1 + number % 2, order: format!("order-{}", number / 2), habit, cents: 1000 + number }
    }

    pub(super) fn reference(&self) -> String {
        format!("{DEPLOYMENT}/{}/{}", self.tenant, self.order)
    }

    pub(super) async fn place_order(&self, shop: &Shop) {
        let insert =
            sqlx::query("INSERT INTO orders (tenant, id, email, cents) VALUES ($1, $2, 'ann@example.org', $3)");
        insert.bind(self.tenant).bind(&self.order).bind(self.cents).execute(&shop.db).await.unwrap();
    }

    pub(super) async fn check_out(self, fleet: Rc<Fleet>) {
        match self.habit {
            Habit::ClicksOnce => drop(fleet.pay(&self.reference(), Some("visa")).await),
            Habit::ClicksOnceAndTimesOut => drop(fleet.pay(&self.reference(), Some("hangs")).await),
            Habit::Retries => self.insist(&fleet, "visa").await,
            Habit::IsDeclinedFirst => {
                self.insist(&fleet, "expired").await;
                self.insist(&fleet, "visa").await;
            }
            Habit::ChangesTheCart => tokio::select! {
                biased;
                () = self.change_the_cart(&fleet.shop) => unreachable!(),
                () = self.insist(&fleet, "visa") => {}
            },
        }
    }

    /// Double-clicks until a reply is final.
    async fn insist(&self, fleet: &Fleet, card: &str) {
        let (reference, began) = (self.reference(), Instant::now());
        loop {
            let replies: [_; 2] =
                tokio::join!(fleet.pay(&reference, Some(card)), fleet.pay(&reference, Some(card))).into();
            let finals = ["Ok", "Declined", "Blocked", "TotalChanged"];
            if replies.iter().any(|reply| finals.contains(&reply.as_str())) {
                return;
            }
            assert!(began.elapsed() < LIMIT, "{reference} still gets {replies:?}");
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Tries to change the total whenever the provider is charging this order. It never returns.
    async fn change_the_cart(&self, shop: &Shop) {
        let mut events = shop.mock.events.subscribe();
        loop {
            let event = events.recv().await.expect("an event");
            if event.stage == Stage::Charged && event.reference == self.reference() {
                let sql = "UPDATE orders SET cents = cents + 5000 WHERE tenant = $1 AND id = $2 AND receipt IS NULL";
                if let Err(error) = sqlx::query(sql).bind(self.tenant).bind(&self.order).execute(&shop.db).await {
                    assert!(error.as_database_error().is_some_and(DatabaseError::is_foreign_key_violation), "{error}");
                }
            }
        }
    }
}
