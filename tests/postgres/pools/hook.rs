//! The manual's `after_release` hook, for a service that calls `begin` itself.

use std::time::Duration;

use idem::{Engine, Error, Outcome};
use sqlx::postgres::PgPoolOptions;
use sqlx::{Executor, Row};
use test_support::postgres::PgBouncer;
use test_support::{Direction, Proxy, cancel_after};

use crate::support::{Db, eventually, url};

#[tokio::test]
async fn the_hook_keeps_a_cancelled_begin_from_losing_writes_and_closes_no_other_connection() {
    let Some(db) = Db::start(&[]).await else { return };
    let bouncer = PgBouncer::as_documented_or_skip(&db.server);
    for port in bouncer.iter().map(PgBouncer::port).chain([db.server.port()]) {
        db.run("TRUNCATE payments, idem_records").await;
        let proxy = Proxy::start(port).unwrap();
        proxy.delay(Direction::ToClient, Duration::from_millis(2));
        let options = PgPoolOptions::new().max_connections(1).after_release(|connection, _| {
            Box::pin(async move { connection.fetch_one("SELECT now() = statement_timestamp()").await?.try_get(0) })
        });
        let pool = options.connect(&url(proxy.port())).await.unwrap();

        pool.begin().await.unwrap().commit().await.unwrap();
        drop(pool.begin().await.unwrap());
        for is_replay in [false, true] {
            let call = Engine::transactions_only().build().unwrap().operation("ship").key("order");
            let outcome = call.run_on(&pool, async |_, _| Ok::<Outcome<()>, Error>(().into())).await;
            assert_eq!(outcome.unwrap().is_replayed(), is_replay);
        }
        pool.execute("SELECT").await.unwrap();
        assert_eq!(proxy.connections().accepted, 1);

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
