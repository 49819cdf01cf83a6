//! A provider with idempotency keys.

use idem::{Attempt, idempotent};

#[idempotent(
    name = "payments.charge",
    key = order,
    skip(card),
    retention = "30d",
    reject = |error| matches!(error, PayError::Declined | PayError::Unreachable),
    detach,
)]
async fn charge(order: &str, card: &str, cents: u64) -> Result<String, PayError> {
    let request = |key| call_provider(key, card, cents); // your code, which sends `key` as Idempotency-Key
    Attempt::current()
        .with_provider_key("production/charge", request, |error| matches!(error, PayError::Declined))
        .await
}

// The rest tests the recipe.

#[derive(Debug, PartialEq, thiserror::Error)]
enum PayError {
    #[error("declined")]
    Declined,
    #[error("unreachable")]
    Unreachable,
    #[error(transparent)]
    Idem(#[from] idem::Error),
}

/// Returns the key as the receipt.
async fn call_provider(key: String, card: &str, _cents: u64) -> Result<String, PayError> {
    tokio::task::yield_now().await;
    match card {
        "expired" => Err(PayError::Declined),
        "offline" => Err(PayError::Unreachable),
        _ => Ok(key),
    }
}

#[tokio::test]
async fn only_a_decline_changes_the_key() {
    idem::test_engine!();
    assert_eq!(charge("a", "expired", 1).await, Err(PayError::Declined));
    assert_eq!(charge("a", "offline", 1).await, Err(PayError::Unreachable));
    assert!(charge("a", "visa", 1).await.unwrap().ends_with("-1"));
}
