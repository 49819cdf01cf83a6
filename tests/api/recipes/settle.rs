//! Settling unknown outcomes.

use std::time::Duration;

use idem::Engine;

async fn settle_payments(engine: &Engine) -> anyhow::Result<()> {
    for (identity, record) in engine.unresolved("payments.charge", Duration::from_secs(600)).await? {
        let Some(order) = identity.key_parts() else { continue }; // a key above 200 bytes is hashed
        let resolving = engine.resolve(&identity, record.fence);
        let reply = match find_charge(&order[0]).await {
            // your code
            Ok(Some(receipt)) => resolving.completed(&receipt).await?, // also mark the order as paid
            Ok(None) => resolving.run_again().await?,
            Err(_) => continue, // the next run tries again
        };
        println!("{}: {reply:?}", order[0]);
    }
    Ok(())
}

// The rest tests the recipe.

use idem::admin::{InspectReply, Key, Status};
use idem::store::Store as _;
use idem::store::conformance::Intent;
use idem::{Fence, Identity, MemoryStore};

async fn find_charge(order: &str) -> anyhow::Result<Option<String>> {
    tokio::task::yield_now().await;
    anyhow::ensure!(order != "lookup fails");
    Ok((order != "unpaid").then(|| "found".to_owned()))
}

#[tokio::test(start_paused = true)]
async fn old_outcomes_are_settled_and_recent_ones_are_left() {
    let identity = |order: &str| Identity::new("payments.charge", None, &Key::of(order).unwrap());
    let store = MemoryStore::new();
    for order in ["paid", "unpaid", "lookup fails"] {
        // A fencing token is the time of its claim, so a small one is old.
        let mut claim = Intent::new().claim_from(Fence::new(1));
        (claim.identity, claim.ttl) = (identity(order), 86_400_000);
        store.claim(&claim).await.unwrap();
    }
    let engine = Engine::new(store);
    let recent = engine.operation("payments.charge").key("recent").at_most_once();
    recent.run(async |_| Err::<String, _>(None::<idem::Error>)).await.unwrap_err();
    tokio::time::sleep(Duration::from_secs(60)).await;

    settle_payments(&engine).await.unwrap();
    for (order, status) in [
        ("paid", Status::Completed),
        ("unpaid", Status::Released),
        ("lookup fails", Status::Crashed),
        ("recent", Status::Unknown),
    ] {
        let reply = engine.inspect(&identity(order)).await.unwrap();
        assert!(matches!(reply, InspectReply::Known(known) if known.status == status), "{order}: {reply:?}");
    }
}
