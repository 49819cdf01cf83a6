//! The example's SQL and its in-memory tables follow the same rules, including for concurrent and late callers.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};

use super::example::db::{Db, Return};
use super::example::error::ShopError;
use super::example::memory::{INITIAL_STOCK, Memory};
use super::example::payment::RefundStatus::{Failed, Pending, Succeeded};
use super::example::payment::{Payment, Refund, RefundStatus, Status};
use super::example::postgres::Postgres;
use super::listings;

const CALLERS: usize = 6;
const HOUR: Duration = Duration::from_hours(1);

fn payment(id: &str, cents: i64) -> Payment {
    Payment { id: id.to_owned(), cents, status: Status::NeedsCard }
}

fn refund(id: &str, number: Option<i32>, status: RefundStatus) -> Refund {
    Refund { id: id.to_owned(), payment: "refunded".to_owned(), number, cents: 10, status }
}

/// Makes the same call several times at once, and returns how many succeeded. The others must be conflicts.
async fn at_once<F: Future<Output = Result<(), ShopError>>>(call: impl Fn() -> F) -> usize {
    let results = join_all((0..CALLERS).map(|_| call())).await;
    assert!(results.iter().all(|result| matches!(result, Ok(()) | Err(ShopError::Conflict))), "{results:?}");
    results.iter().filter(|result| result.is_ok()).count()
}

async fn check_order(db: &dyn Db) -> Result<(), ShopError> {
    let [stale, first, second] = [payment("stale", 4200), payment("first", 3900), payment("second", 3900)];
    assert!(matches!(db.order("order").await, Err(ShopError::NotFound)));
    db.insert_order("order", 4200).await?;
    db.set_total("order", 3900).await?;
    assert_eq!(at_once(|| db.reserve("order", &stale)).await, 0, "reservations for an old total");
    assert_eq!(at_once(|| db.reserve("order", &first)).await, 1, "reservations");
    assert_eq!(at_once(|| db.set_total("order", 100)).await, 0, "changes during a payment");
    assert_eq!(db.stock().await?, INITIAL_STOCK - 1);
    assert!(db.is_expired("order", Duration::ZERO).await?);
    assert!(!db.is_expired("order", HOUR).await?);

    assert_eq!(at_once(|| db.release("order", "first")).await, CALLERS);
    assert_eq!(db.stock().await?, INITIAL_STOCK);
    assert_eq!(db.unsettled_orders().await?, [""; 0]);

    db.reserve("order", &second).await?;
    db.release("order", "first").await?;
    db.mark_paid("order", &first).await?;
    assert_eq!((db.stock().await?, db.shipments().await?), (INITIAL_STOCK - 1, 0), "after calls for an old payment");

    assert_eq!(at_once(|| db.mark_paid("order", &second)).await, CALLERS);
    assert_eq!(db.shipments().await?, 1);
    assert_eq!(db.unsettled_orders().await?, ["order"]);
    db.mark_mailed("order").await?;
    assert_eq!(db.unsettled_orders().await?, [""; 0]);
    let row = db.order("order").await?;
    assert_eq!((row.cents, row.payment, row.paid_cents, row.is_mailed), (3900, Some(second.id), Some(3900), true));
    Ok(())
}

/// Records each pair of statuses under a number of its own, and then number 0 again under another ID.
async fn check_refunds(db: &dyn Db) -> Result<(), ShopError> {
    db.insert_order("returned", 4200).await?;
    db.reserve("returned", &payment("refunded", 4200)).await?;
    let statuses = [Pending, Succeeded, Failed];
    let mut expected = Vec::new();
    for (number, (first, second)) in (0..).zip(statuses.into_iter().flat_map(|a| statuses.map(|b| (a, b)))) {
        let id = number.to_string();
        db.record_refund(&refund(&id, Some(number), first)).await?;
        db.record_refund(&refund(&id, Some(number), second)).await?;
        expected.push(refund(&id, Some(number), first.max(second)));
    }
    for refund in
        [refund("doubled", Some(0), Succeeded), refund("manual1", None, Pending), refund("manual2", None, Pending)]
    {
        assert_eq!(at_once(|| db.record_refund(&refund)).await, CALLERS);
        expected.push(refund);
    }
    assert_eq!(db.refunds("returned").await?, expected);
    assert_eq!(db.refunds("order").await?, []);
    Ok(())
}

async fn check_returns(db: &dyn Db) -> Result<(), ShopError> {
    let [closed, flagged, open] = [1, 2, 3].map(|number| Return { payment: "refunded".to_owned(), number, cents: 10 });
    assert_eq!(db.age_of_oldest_open_return().await?, Duration::ZERO);
    for row in [&closed, &flagged, &open] {
        assert_eq!(at_once(|| db.insert_return(row)).await, CALLERS);
        assert!(matches!(db.insert_return(&Return { cents: 11, ..row.clone() }).await, Err(ShopError::OtherAmount)));
    }
    assert_eq!(db.open_returns().await?, [closed.clone(), flagged.clone(), open.clone()]);
    db.close_return(&closed).await?;
    for row in [&closed, &flagged] {
        db.flag_return(row).await?;
    }
    db.insert_return(&closed).await?;
    assert!(matches!(db.insert_return(&flagged).await, Err(ShopError::Refused)));
    assert_eq!(db.open_returns().await?, [open]);
    let age = db.age_of_oldest_open_return().await?;
    assert!(!age.is_zero() && age < HOUR, "{age:?}");
    Ok(())
}

async fn check_stock(db: &dyn Db) -> Result<(), ShopError> {
    let left = db.stock().await?;
    let orders = (0..left + 3).map(async |number| {
        let id = number.to_string();
        db.insert_order(&id, 100).await?;
        db.reserve(&id, &payment(&id, 100)).await
    });
    let results = join_all(orders).await;
    assert_eq!(results.iter().filter(|result| matches!(result, Err(ShopError::OutOfStock))).count(), 3);
    assert_eq!(db.stock().await?, 0);
    // Every order that holds stock is unsettled, except the one that `check_order` has mailed.
    assert_eq!(i64::try_from(db.unsettled_orders().await?.len()), Ok(INITIAL_STOCK - 1));
    Ok(())
}

async fn check(db: &dyn Db) -> Result<(), ShopError> {
    check_order(db).await?;
    check_refunds(db).await?;
    check_returns(db).await?;
    check_stock(db).await
}

#[tokio::test]
async fn each_write_to_the_in_memory_tables_applies_once() {
    check(&Memory::default()).await.unwrap();
}

#[tokio::test]
async fn each_write_to_postgres_applies_once() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    let url = server.url();
    let instances = try_join_all((0..CALLERS).map(|_| Postgres::connect(&url))).await;
    let db = instances.expect("instances can start together").remove(0);
    check(&db).await.unwrap();

    server.psql("UPDATE checkout_orders SET reserved_at = now() - interval '61 minutes'").unwrap();
    assert!(db.is_expired("returned", HOUR).await.unwrap());
    db.extend_hold("returned").await.unwrap();
    assert!(!db.is_expired("returned", HOUR).await.unwrap());

    server.psql("UPDATE checkout_returns SET opened_at = now() - interval '61 minutes' * (4 - number)").unwrap();
    assert_eq!(db.age_of_oldest_open_return().await.unwrap().as_secs() / 3600, 1);

    let review = listings("sql").find(|sql| sql.starts_with("SELECT")).expect("the page's query");
    let numbers = server.psql(&format!("SELECT number FROM ({review}) AS found ORDER BY 1")).unwrap();
    assert_eq!(numbers.lines().collect::<Vec<_>>(), ["0", "2", "5", "6", "7", "8"], "doubled and failed refunds");
}

#[tokio::test]
async fn a_product_without_a_stock_row_is_not_reserved() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    let db = Postgres::connect(&server.url()).await.unwrap();
    server.psql("DELETE FROM checkout_stock").unwrap();
    db.insert_order("order", 4200).await.unwrap();
    assert!(matches!(db.reserve("order", &payment("first", 4200)).await, Err(ShopError::Conflict)));
    assert_eq!(db.order("order").await.unwrap().payment, None, "the next click would confirm this payment");
}
