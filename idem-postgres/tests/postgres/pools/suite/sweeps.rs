//! Calls delete the expired records of their own pool's table, whatever the engine's store is.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::{LIMIT, Shop, connect, engine, eventually, insert, is_idle, pay, skip_ahead, url};

impl Shop {
    fn add_expired(&self, rows: u32) {
        let rows = format!("SELECT 'old:' || n, '', now() - interval '61 min' FROM generate_series(1, {rows}) n");
        self.sql(&format!("INSERT INTO idem_records {rows}"));
    }

    fn expired(&self) -> u32 {
        self.number("SELECT count(*) FROM idem_records WHERE identity LIKE 'old:%'")
    }
}

#[tokio::test]
async fn each_pool_deletes_one_batch_at_a_time() {
    let shops = [Shop::start(&["default_transaction_isolation=serializable"]), Shop::start(&[])];
    let [Some(first), Some(second)] = shops else { return };
    let tenants = [(&first, first.pool(1)), (&second, second.pool(1))];
    for (shop, pool) in &tenants {
        shop.add_expired(1500);
        for order in ["starts a sweep", "starts none"] {
            pay(pool, order).await.unwrap();
        }
        eventually("the pool has its connection", || is_idle(pool)).await;
        assert_eq!(shop.expired(), 500);
    }
    skip_ahead(Duration::from_mins(2)).await;
    for (shop, pool) in &tenants {
        pay(pool, "later").await.unwrap();
        eventually("the rest is deleted", || shop.stored() == (3, 3)).await;
    }
}

#[tokio::test]
async fn a_sweep_that_fails_harms_no_call() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.add_expired(1);
    shop.sql("CREATE ROLE app LOGIN; GRANT SELECT, INSERT ON idem_records, payments TO app");
    let pool = connect(&url(shop.server.port()).replace("postgres@", "app@"), 1, LIMIT);
    for order in 0..150 {
        pay(&pool, &order.to_string()).await.unwrap();
    }
    assert_eq!(shop.server.log().unwrap().matches("permission denied for table idem_records").count(), 1);
    assert_eq!(shop.stored(), (150, 151));
}

#[tokio::test]
async fn a_shutdown_waits_for_a_running_sweep_within_its_limit() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.add_expired(10);
    shop.sql(
        "CREATE SEQUENCE gate;
        CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN WHILE NOT (SELECT is_called FROM gate) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NULL; END $$;
        CREATE TRIGGER pause BEFORE DELETE ON idem_records EXECUTE FUNCTION pause()",
    );
    let (engine, pool) = (engine(), shop.pool(1));
    engine.operation("pay").key("order").run_on(&pool, async |db, _| insert(db, "order").await).await.unwrap();
    assert_eq!(engine.shutdown(Duration::from_millis(1)).await, 0);
    let mut shutdown = pin!(engine.shutdown(LIMIT));
    assert_eq!(shutdown.as_mut().now_or_never(), None);
    shop.sql("SELECT nextval('gate')");
    assert_eq!((shutdown.await, shop.expired()), (0, 0));
}
