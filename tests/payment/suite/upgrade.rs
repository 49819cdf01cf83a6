//! A deployed copy of 0.3.0's example gains the lookup while it has blocked and pending orders.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use idem::{Engine, ErrorKind, Policy, with_engine};

use crate::clients::Status;
use crate::previous::service::PayError;
use crate::shop::{CENTS, Shop, kind, paid, untouched};
use crate::{payments, plain, previous};

/// The old processes. Their blocked keys expire, as those of 0.3.0 do.
struct Old {
    engine: Engine,
    payments: previous::service::Payments,
}

impl Old {
    fn beside(shop: &Shop) -> Self {
        Self { engine: shop.store.engine(Policy::new().expire_unresolved()), payments: payments!(previous, shop) }
    }

    async fn pay(&self, order: &str, card: &str) -> Result<String, PayError> {
        with_engine(self.engine.clone(), Box::pin(self.payments.pay(order, Some(card)))).await
    }

    async fn job(&self) {
        with_engine(self.engine.clone(), Box::pin(self.payments.finish_pending())).await.unwrap();
    }
}

async fn no_order_is_lost(shop: Shop) {
    assert_eq!(previous::SCHEMA, plain::SCHEMA);
    shop.run(&format!("INSERT INTO orders SELECT unnest('{{e,f,g,h}}'::text[]), 'ann@example.org', {CENTS}")).await;
    let old = Old::beside(&shop);
    // The old job has left these two to an operator, and their records have expired.
    old.pay("a", "lost").await.unwrap_err();
    shop.without_credits(old.pay("b", "visa")).await.unwrap_err();
    shop.advance("40 days").await;
    old.job().await;

    for (order, card) in [("c", "lost"), ("d", "dropped"), ("e", "dropped"), ("f", "expired")] {
        old.pay(order, card).await.unwrap_err();
    }
    shop.without_credits(old.pay("g", "visa")).await.unwrap_err();
    shop.mock.is_mail_down.store(true, SeqCst);
    old.pay("h", "visa").await.unwrap_err();
    shop.mock.is_mail_down.store(false, SeqCst);
    assert_eq!(shop.blocked().await, ["c", "d", "e"]);
    assert_eq!(shop.pending().await, ["a", "b", "c", "d", "e", "f", "g", "h"]);

    // The new code waits for a request of the old code, which the provider processes late.
    assert_eq!(kind(shop.pay("d", "visa").await), ErrorKind::InFlight);
    shop.job_after("1 minute").await;
    shop.mock.add("d", CENTS, Status::Succeeded);
    assert_eq!(shop.pay("a", "visa").await.unwrap(), "a:4200");
    shop.job_after("1 hour").await;

    for order in ["a", "b", "c", "d", "g", "h"] {
        assert_eq!(shop.books(order).await, paid(), "{order}");
    }
    assert_eq!([shop.books("e").await, shop.books("f").await], [untouched(), untouched()]);
    assert_eq!((shop.pending().await, shop.blocked().await, shop.mock.mails().len()), (vec![], vec![], 6));
}

#[tokio::test]
async fn no_order_is_lost_on_postgres() {
    let Some(shop) = Shop::start().await else { return };
    Box::pin(no_order_is_lost(shop)).await;
}

#[tokio::test]
async fn no_order_is_lost_on_redis() {
    let Some(shop) = Shop::on_redis().await else { return };
    Box::pin(no_order_is_lost(shop)).await;
}

#[tokio::test]
async fn old_code_obeys_the_records_of_the_new_code() {
    let Some(shop) = Shop::on_redis().await else { return };
    let old = Old::beside(&shop);
    shop.pay("a", "lost").await.unwrap_err();
    shop.without_credits(shop.pay("b", "visa")).await.unwrap_err();
    shop.advance("1 hour").await;

    assert_matches!(old.pay("a", "visa").await, Err(PayError::Idem(error)) if error.kind() == ErrorKind::UnknownOutcome);
    old.job().await;
    assert_eq!(shop.books("b").await, paid());
    shop.job_after("1 hour").await;
    assert_eq!((shop.books("a").await, shop.pending().await), (paid(), vec![]));
}
