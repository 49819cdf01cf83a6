//! A call that is dropped loses no other write, and leaves no transaction open.

use std::future::pending;
use std::time::Duration;

use test_support::postgres::PgBouncer;
use test_support::{Direction, Proxy, cancel_after};
use tokio::sync::Notify;

use super::{BoxError, Connection, Shop, call, eventually, insert, is_idle, note, pay, pool_at, run};

impl Shop {
    /// Cancels a call whose body is `book` after each number of polls, and then writes on the same connection.
    /// Returns how many connections the pool has opened.
    pub(in super::super) async fn cancel_everywhere(
        &self,
        port: u16,
        book: impl AsyncFn(&mut Connection, &str) -> Result<(), BoxError>,
    ) -> u64 {
        // The delay makes every round trip a suspension point.
        let proxy = Proxy::start(port).expect("a proxy");
        proxy.delay(Direction::ToClient, Duration::from_millis(2));
        let pool = pool_at(proxy.port(), 1);
        note(&pool).await.expect("a connection");
        let mut orders = 0;
        // The first pass also cancels the preparation of statements.
        for (pass, fails) in [false, true, false].into_iter().enumerate() {
            for polls in 1.. {
                let order = format!("{pass}-{polls}");
                eventually("the pool has its connection", || is_idle(&pool)).await;
                let paying = call(&order).run_on(&pool, async |db, _| {
                    book(db, &order).await?;
                    if fails { Err(BoxError::from("declined")) } else { Ok(()) }
                });
                let output = cancel_after(polls, paying).await;

                note(&pool).await.expect("the connection is usable");
                let committed = "SELECT count(*), (SELECT count(*) FROM payments) \
                                 - (SELECT count(*) FROM idem_records) FROM notes";
                orders += 1;
                assert_eq!(self.sql(committed), format!("{}|0", orders + 1), "{order}");
                if let Some(output) = output {
                    assert_eq!(output.is_err(), fails, "{order}");
                    assert!(polls > 3, "{order}: the call was hardly ever suspended");
                    // The retries come last, because they would prepare the statements.
                    for polls in 1..=polls {
                        pay(&pool, &format!("{pass}-{polls}")).await.expect("the key is free, or has its result");
                    }
                    break;
                }
            }
        }
        assert_eq!(self.stored(), (orders, orders));
        eventually("all transactions end", || self.open_transactions() == 0).await;
        proxy.connections().accepted
    }
}

#[tokio::test]
async fn a_call_that_is_cancelled_at_any_poll_loses_no_other_write() {
    let Some(shop) = Shop::start(&[]) else { return };
    assert_eq!(shop.cancel_everywhere(shop.server.port(), insert).await, 1, "a cancellation closed the connection");
}

#[tokio::test]
async fn a_call_that_is_cancelled_at_any_poll_loses_no_other_write_behind_pgbouncer() {
    let Some(shop) = Shop::start(&[]) else { return };
    let Some(bouncer) = PgBouncer::as_documented_or_skip(&shop.server) else { return };
    assert_eq!(shop.cancel_everywhere(bouncer.port(), insert).await, 1, "a cancellation closed the connection");
}

#[tokio::test]
async fn the_rollback_waits_for_an_abandoned_statement_and_keeps_the_connection() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.sql("CREATE SEQUENCE gate");
    let proxy = Proxy::start(shop.server.port()).unwrap();
    let pool = pool_at(proxy.port(), 1);
    let stuck = call("order").run_on(&pool, async |db, _| {
        insert(db, "order").await?;
        run(db, "DO $$ BEGIN WHILE NOT (SELECT is_called FROM gate) LOOP PERFORM pg_sleep(0.01); END LOOP; END $$")
            .await
    });
    tokio::select! {
        output = stuck => panic!("{output:?}"),
        () = eventually("the statement runs", || shop.sessions("wait_event = 'PgSleep'") == 1) => {}
    }
    shop.sql("SELECT nextval('gate')");
    assert!(!pay(&pool, "order").await.unwrap().is_replayed());
    assert_eq!((shop.stored(), proxy.connections().accepted), ((1, 1), 1));
}

#[test]
fn a_call_leaves_no_transaction_open_if_it_is_dropped_outside_its_runtime_or_that_shuts_down() {
    let Some(shop) = Shop::start(&[]) else { return };
    let new_runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for ending in ["the runtime continues", "the rollback never runs", "the runtime has shut down"] {
        let runtime = new_runtime();
        let pool = runtime.block_on(async { shop.pool(1) });
        let started = Notify::new();
        let mut stuck = Box::pin(call(ending).run_on(&pool, async |db, _| {
            insert(db, ending).await?;
            started.notify_one();
            pending::<Result<(), BoxError>>().await
        }));
        runtime.block_on(async {
            tokio::select! {
                output = &mut stuck => panic!("{output:?}"),
                () = started.notified() => {}
            }
        });
        assert_eq!(shop.open_transactions(), 1);
        let runtime = match ending {
            "the runtime continues" => {
                drop(stuck);
                runtime
            }
            "the rollback never runs" => {
                drop((stuck, runtime));
                new_runtime()
            }
            _ => {
                drop((runtime, stuck));
                new_runtime()
            }
        };
        runtime.block_on(async {
            eventually("the transaction ends", || shop.open_transactions() == 0).await;
            assert!(!pay(&pool, ending).await.unwrap().is_replayed(), "{ending}");
            eventually("the pool has its connection", || is_idle(&pool) && shop.open_transactions() == 0).await;
        });
    }
    assert_eq!(shop.stored(), (3, 3));
}
