//! A service that calls `begin` itself, which the manual says is safe to cancel.

use std::time::Duration;

use sqlx::Executor;
use sqlx::postgres::PgPoolOptions;
use test_support::postgres::PgBouncer;
use test_support::{Direction, Proxy, cancel_after};

use crate::support::{Db, eventually, url};

#[tokio::test]
async fn a_cancelled_begin_loses_no_later_write() {
    let Some(db) = Db::start(&[]).await else { return };
    let bouncer = PgBouncer::as_documented_or_skip(&db.server);
    for port in bouncer.iter().map(PgBouncer::port).chain([db.server.port()]) {
        db.run("TRUNCATE payments").await;
        let proxy = Proxy::start(port).unwrap();
        proxy.delay(Direction::ToClient, Duration::from_millis(2));
        let pool = PgPoolOptions::new().max_connections(1).connect(&url(proxy.port())).await.unwrap();
        for polls in 1.. {
            eventually("the pool has its connection", async || pool.num_idle() == 1).await;
            let is_cancelled = cancel_after(polls, pool.begin()).await.is_none();
            pool.execute("INSERT INTO payments (order_id, cents) VALUES ('own', 1)").await.unwrap();
            assert_eq!(db.count("*").await, i64::from(polls));
            if !is_cancelled {
                break;
            }
        }
    }
}
