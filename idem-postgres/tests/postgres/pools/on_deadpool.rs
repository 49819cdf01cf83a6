//! Runs the suite on a pool of deadpool-postgres.

#[allow(clippy::duplicate_mod, reason = "one copy per driver")]
#[path = "suite/mod.rs"]
mod suite;

use std::time::Duration;

use deadpool_postgres::{Client as Connection, Manager, Pool, Runtime};
use idem::idempotent;
use suite::{BoxError, Shop};
use tokio_postgres::NoTls;

/// A first call takes `BEGIN`, the claim, the guard, the result and `COMMIT`. A replay takes the first two, and its
/// caller does not wait for the `COMMIT`.
const ROUND_TRIPS: (u64, u64) = (5, 3);

fn connect(url: &str, size: u32, timeout: Duration) -> Pool {
    let builder = Pool::builder(Manager::new(url.parse().expect("a valid URL"), NoTls)).runtime(Runtime::Tokio1);
    builder.max_size(size as usize).wait_timeout(Some(timeout)).build().expect("a pool")
}

fn is_idle(pool: &Pool) -> bool {
    let status = pool.status();
    status.available == status.size
}

async fn run(db: &mut Connection, sql: &'static str) -> Result<(), BoxError> {
    Ok(db.batch_execute(sql).await?)
}

async fn insert(db: &mut Connection, order: &str) -> Result<(), BoxError> {
    let insert = db.prepare_cached("INSERT INTO payments VALUES ($1)").await?;
    db.execute(&insert, &[&order]).await?;
    Ok(())
}

async fn run_outside(pool: &Pool, sql: &'static str) -> Result<(), BoxError> {
    run(&mut pool.get().await?, sql).await
}

#[idempotent(name = "deadpool.order", key = order, tx = db, detach)]
async fn place(db: &Pool, order: &str) -> Result<(), BoxError> {
    reserve(db, order).await?;
    insert(db, order).await
}

#[idempotent(name = "deadpool.reserve", key = order, tx = tx)]
async fn reserve(tx: &mut Connection, order: &str) -> Result<(), BoxError> {
    insert(tx, order).await
}

#[tokio::test]
async fn the_attribute_takes_the_pool_and_a_nested_call_takes_its_client() {
    let Some(shop) = Shop::start(&[]) else { return };
    let _ = idem::install(idem::Engine::in_memory());
    let pool = shop.pool(1);
    for _ in 0..2 {
        place(&pool, "order").await.unwrap();
        assert_eq!(shop.stored(), (2, 2));
    }
}
