//! A job that must not overlap.

use idem::{Loss, Policy, idempotent};

#[idempotent(name = "catalog.sync", key = shop, retention = "1ms", policy = Policy::inherit().cancel_on(Loss::Expired))]
async fn sync_catalog(shop: u64) -> anyhow::Result<()> {
    import_products(shop).await // your code
}

// The rest tests the recipe.

use std::time::Duration;

use tokio::time::{Instant, sleep};

async fn import_products(_shop: u64) -> anyhow::Result<()> {
    sleep(Duration::from_secs(600)).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_long_run_excludes_others_but_not_the_next_one() {
    idem::test_engine!();
    let overlapping = async {
        sleep(Duration::from_secs(300)).await;
        sync_catalog(1).await.unwrap_err().downcast::<idem::Error>().unwrap().kind()
    };
    let (first, overlapping) = tokio::join!(sync_catalog(1), overlapping);
    assert!(first.is_ok() && overlapping == idem::ErrorKind::InFlight);
    sleep(Duration::from_millis(2)).await;
    let began = Instant::now();
    sync_catalog(1).await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(600), "it was replayed");
}
