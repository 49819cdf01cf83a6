//! The store while commits wait for a synchronous standby that is away.

use std::time::Duration;

use futures_util::future::join_all;
use idem::postgres::PostgresStore;
use idem::{Engine, Policy};
use test_support::{Direction, Proxy};

use crate::support::{Db, eventually, pool, ship, url};

pub(crate) const WAITING: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

pub(crate) async fn require_standby(db: &Db, name: &str) {
    db.run(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'")).await;
    db.run("SELECT pg_reload_conf()").await;
}

async fn ship_new(engine: &Engine) -> Result<bool, idem::Error> {
    Ok(ship(engine, &rand::random::<u64>().to_string()).await?.is_recorded())
}

async fn resumes(engine: &Engine) {
    eventually("calls succeed", async || ship_new(engine).await.unwrap_or(false)).await;
}

/// Makes calls until the store stops writing, and checks how many backends it has left waiting.
async fn exhaust(db: &Db, engine: &Engine) {
    eventually("the store stops writing", async || {
        let replies = join_all((0..8).map(|_| ship_new(engine))).await;
        let waiting = db.number(WAITING).await;
        assert!(waiting <= 11, "{waiting} backends wait for the standby");
        replies.iter().any(|reply| format!("{reply:?}").contains("Stalled"))
    })
    .await;
}

/// Returns an engine that connects to `port` and has used up its budget.
async fn stalled(db: &Db, port: u16) -> Engine {
    let store = PostgresStore::new(&pool(&url(port)));
    // A call that claims before the setting takes effect retries its completion for a whole lease.
    let policy = Policy::new().lease(Duration::from_secs(3));
    let engine =
        Engine::builder(store).policy(policy).store_timeout(Duration::from_secs(1)).build().expect("valid settings");
    resumes(&engine).await;
    require_standby(db, "away").await;
    exhaust(db, &engine).await;
    engine
}

#[tokio::test]
async fn an_absent_standby_costs_a_bounded_number_of_backends() {
    for is_first_schema in [false, true] {
        let Some(db) = Db::start(&["client_connection_check_interval=100ms"]).await else { return };
        if is_first_schema {
            db.use_first_schema().await;
        }
        ship(&crate::support::engine(&db.pool), "before").await.unwrap();
        let engine = stalled(&db, db.server.port()).await;
        let visible = db.number("SELECT count(*) FROM idem_records").await;
        for _ in 0..3 {
            // Long enough for the store to check the server again.
            tokio::time::sleep(Duration::from_millis(600)).await;
            exhaust(&db, &engine).await;
        }
        let replays = async || ship(&engine, "before").await.is_ok_and(|outcome| outcome.is_replayed());
        eventually("a stored result is replayed", replays).await;
        assert_eq!(db.number("SELECT count(*) FROM idem_records").await, visible, "an unreplicated commit is visible");
        require_standby(&db, "").await;
        resumes(&engine).await;
    }
}

#[tokio::test]
async fn a_failover_restores_the_budget_whether_or_not_the_old_primary_replies() {
    for is_silent in [false, true] {
        let Some(db) = Db::start(&[]).await else { return };
        let replica = db.server.replica().unwrap();
        let path = Proxy::start(db.server.port()).unwrap();
        let address = Proxy::start(path.port()).unwrap();
        let engine = stalled(&db, address.port()).await;
        assert_eq!(replica.psql("SELECT pg_promote()").unwrap(), "t");
        path.black_hole(Direction::ToServer, is_silent);
        address.retarget(replica.port());
        resumes(&engine).await;
        assert!(db.number(WAITING).await >= 4);
    }
}
