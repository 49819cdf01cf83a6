//! An engine with group commit under more load than its connections can serve.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use idem::admin::{InspectReply, Status};
use idem::postgres::PostgresStore;
use idem::{Engine, Error, Outcome};
use test_support::{Direction, Proxy};

use crate::overload::keeps_its_lease;
use crate::support::{Db, LIMIT, eventually, pool, ship, url};

fn distant_engine(proxy: &Proxy, delay: Duration) -> Engine {
    proxy.delay(Direction::ToClient, delay);
    Engine::new(PostgresStore::new(&pool(&url(proxy.port()))).group_commit())
}

#[tokio::test]
async fn a_backlog_of_batches_costs_no_live_body_its_lease() {
    let Some(db) = Db::start(&[]).await else { return };
    let proxy = Proxy::start(db.server.port()).unwrap();
    let engine = distant_engine(&proxy, Duration::from_millis(50));
    let callers = (0..400).map(|_| async {
        loop {
            drop(ship(&engine, &rand::random::<u64>().to_string()).await);
        }
    });
    keeps_its_lease(&engine, join_all(callers)).await;
    assert!(db.number("SELECT count(*) - count(DISTINCT xmin::text) FROM idem_records").await > 0);
}

/// The engine's window has grown to suit batches when the requests suddenly go alone.
#[tokio::test]
async fn a_burst_whose_results_turn_large_blocks_no_key() {
    let Some(db) = Db::start(&[]).await else { return };
    let proxy = Proxy::start(db.server.port()).unwrap();
    let engine = distant_engine(&proxy, Duration::from_millis(5));
    eventually("the store is connected", async || ship(&engine, "first").await.is_ok()).await;
    let runs = Cell::new(0);
    let call = |number: u32| {
        let runs = &runs;
        engine.operation("reports.build").key(&number).at_most_once().run(async move |_| {
            runs.set(runs.get() + 1);
            Ok::<Outcome<String>, Error>("-".repeat(if number < 500 { 10 } else { 40 << 10 }).into())
        })
    };
    // On a busy machine a claim may fail, which blocks nothing.
    let succeeded = join_all((0..1000).map(call)).await.into_iter().flatten().count();
    engine.shutdown(LIMIT).await;
    assert_eq!(succeeded, runs.get());
    assert!(succeeded > 500, "{succeeded}");

    let mut listing = crate::support::engine(&db.pool).list(Some("reports.build".into()));
    let mut statuses = Vec::new();
    while let Some(page) = listing.next_page().await.unwrap() {
        for found in page {
            let InspectReply::Known(record) = found.reply else { panic!("{found:?}") };
            statuses.push(record.status);
        }
    }
    statuses.retain(|status| *status != Status::Released);
    assert_eq!(statuses, vec![Status::Completed; succeeded]);
}
