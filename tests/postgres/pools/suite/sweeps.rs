//! Calls delete the expired records of their own pool's table, whatever the engine's store is.

use std::time::Duration;

use super::{LIMIT, Shop, connect, eventually, is_idle, pay, skip_ahead, url};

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
