//! Replacing your own deduplication.

#[idem::idempotent(name = "payments.charge", key = order, retention = "7d")]
async fn charge(order: &str, cents: u64) -> anyhow::Result<String> {
    let receipt = charge_with_set_nx(order, cents).await?; // your code, which returns a new or a cached receipt
    receipt.ok_or_else(|| anyhow::anyhow!("another instance holds the old lock")) // an `Ok` would be replayed
}

// The rest tests the recipe.

static REPLIES: std::sync::Mutex<Vec<Option<&str>>> = std::sync::Mutex::new(Vec::new());

async fn charge_with_set_nx(_order: &str, _cents: u64) -> anyhow::Result<Option<String>> {
    Ok(REPLIES.lock().expect("the list").remove(0).map(String::from))
}

#[tokio::test]
async fn a_conflict_of_the_old_lock_is_not_replayed() {
    idem::test_engine!();
    REPLIES.lock().unwrap().extend([None, Some("receipt")]);
    charge("order-1", 4200).await.unwrap_err();
    for _ in 0..2 {
        assert_eq!(charge("order-1", 4200).await.unwrap(), "receipt");
    }
}
