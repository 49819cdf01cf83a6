//! Cancelling an order.

use idem::{Attempt, idempotent};

#[idempotent(name = "orders.pay", key = (order, revision), retention = "30d")]
async fn pay(order: u64, revision: u32, cents: u64) -> anyhow::Result<()> {
    charge(order, revision, cents).await // your code
}

#[idempotent(name = "orders.cancel", key = (order, revision), retention = "30d")]
async fn cancel(order: u64, revision: u32) -> anyhow::Result<()> {
    refund(order, revision, &Attempt::current().downstream_key("production/refund")).await // your code
}

// The rest tests the recipe.

static REQUESTS: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());

async fn charge(order: u64, revision: u32, cents: u64) -> anyhow::Result<()> {
    refund(order, revision, &cents.to_string()).await
}

async fn refund(_order: u64, _revision: u32, key: &str) -> anyhow::Result<()> {
    REQUESTS.lock().expect("the list").push(key.to_owned());
    Ok(())
}

#[tokio::test]
async fn late_duplicates_change_nothing() {
    idem::test_engine!();
    for _ in 0..2 {
        pay(7, 1, 4200).await.unwrap();
        cancel(7, 1).await.unwrap();
        pay(7, 2, 3900).await.unwrap();
    }
    assert_eq!(REQUESTS.lock().unwrap().len(), 3);
}
