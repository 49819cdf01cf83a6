//! The size of an annotated function's future. It matters because the future is held for the whole call, and is moved
//! with every future that contains it.
#![cfg(feature = "macros")]

use idem::{Error, idempotent};

#[idempotent(key = id)]
async fn with_a_large_local(id: u64) -> Result<u64, Error> {
    let local = [u8::try_from(id).unwrap_or_default(); 4096];
    tokio::task::yield_now().await;
    Ok(local.iter().map(|byte| u64::from(*byte)).sum())
}

#[idempotent(key = id)]
async fn with_nothing(id: u64) -> Result<u64, Error> {
    Ok(id)
}

#[idempotent(key = id, detach)]
async fn detached(id: u64) -> Result<u64, Error> {
    let local = [u8::try_from(id).unwrap_or_default(); 4096];
    tokio::task::yield_now().await;
    Ok(local.iter().map(|byte| u64::from(*byte)).sum())
}

#[test]
fn a_future_holds_its_body_once_and_little_more() {
    let large = size_of_val(&with_a_large_local(1));
    let small = size_of_val(&with_nothing(1));
    println!(
        "4 KiB across an await: {large} bytes; an empty body: {small} bytes; detached: {}",
        size_of_val(&detached(1))
    );
    assert!(large <= 4096 + 480, "{large}");
    assert!(small <= 480, "{small}");
}
