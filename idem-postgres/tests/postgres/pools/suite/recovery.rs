//! A pool recovers from a fault of its server, and does not leave more and more sessions there meanwhile.

use std::future::pending;
use std::time::{Duration, Instant};

use idem::ErrorKind;
use idem::postgres::PostgresError;
use idem::store::StoreErrorKind;
use test_support::postgres::PgBouncer;
use test_support::{Direction, Proxy};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{
    BoxError, LIMIT, Pool, Shop, UNAVAILABLE, call, calls, connect, eventually, idem_error, insert, is_idle,
    keyless_call, pay, pool_at, run, skip_ahead, url,
};

const SIZE: u32 = 3;
const STATEMENT_LIMIT: Duration = Duration::from_secs(30);
const AMBIGUOUS: ErrorKind = ErrorKind::Store(StoreErrorKind::Ambiguous);
const WAITS_FOR_LOCK: &str = "wait_event = 'relation'";
const WAITS_FOR_STANDBY: &str = "wait_event = 'SyncRep'";

/// Starts one call for each of the pool's connections.
fn fill(pool: &Pool, prefix: &str) -> JoinSet<Result<(), BoxError>> {
    let calls = (0..SIZE).map(|number| {
        let (pool, order) = (pool.clone(), format!("{prefix}-{number}"));
        async move { pay(&pool, &order).await.map(drop) }
    });
    calls.collect()
}

/// Retries a call until it succeeds.
async fn resumes(pool: &Pool, order: &str) {
    let retries = async {
        while pay(pool, order).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LIMIT, retries).await.expect("calls resume");
}

/// Checks, for longer than a report of stalled sessions is remembered, that calls fail without getting stuck too.
async fn assert_stalled(pool: &Pool) {
    for _ in 0..3 {
        for result in timeout(LIMIT, fill(pool, "refused").join_all()).await.expect("the calls do not wait") {
            let error = idem_error(result);
            assert!(format!("{error:?}").contains("still waiting in Postgres"), "{error:?}");
            assert_eq!((error.kind(), error.follows_body()), (UNAVAILABLE, false));
        }
        sleep(Duration::from_millis(300)).await;
    }
}

impl Shop {
    /// Locks `table` until [`unlock`](Self::unlock). The lock needs no session, because its transaction is prepared.
    fn lock(&self, table: &str) {
        self.sql(&format!("BEGIN; LOCK {table}; PREPARE TRANSACTION 'lock'"));
    }

    fn unlock(&self) {
        self.sql("ROLLBACK PREPARED 'lock'");
    }

    async fn require_standby(&self, name: &str) {
        self.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
        self.sql("SELECT pg_reload_conf()");
        let setting = "SELECT '(' || current_setting('synchronous_standby_names') || ')'";
        eventually("the setting has taken effect", || self.sql(setting) == format!("({name})")).await;
    }

    /// Leaves every connection of a new pool at `port` in a commit that has timed out.
    async fn stall_commits(&self, port: u16) -> Pool {
        self.require_standby("away").await;
        let pool = pool_at(port, SIZE);
        let mut stuck = JoinSet::new();
        // The checkpointer applies the setting, and until it has, a commit does not wait.
        for number in 0.. {
            let (pool, order) = (pool.clone(), format!("stuck-{number}"));
            let waiting = self.sessions(WAITS_FOR_STANDBY);
            if waiting == SIZE {
                break;
            }
            stuck.spawn(async move { pay(&pool, &order).await.map(drop) });
            let has_settled = || stuck.try_join_next().is_some() || self.sessions(WAITS_FOR_STANDBY) > waiting;
            eventually("the commit waits or ends", has_settled).await;
        }
        skip_ahead(STATEMENT_LIMIT).await;
        for result in timeout(LIMIT, stuck.join_all()).await.expect("the commits time out") {
            let error = idem_error(result);
            assert_eq!((error.kind(), error.may_have_run()), (AMBIGUOUS, true));
        }
        pool
    }
}

#[tokio::test]
async fn a_pool_that_has_connected_to_a_standby_recovers_after_the_failover() {
    recover_from_a_standby("read committed").await;
}

#[tokio::test]
async fn a_serializable_pool_that_has_connected_to_a_standby_recovers_after_the_failover() {
    recover_from_a_standby("serializable").await;
}

async fn recover_from_a_standby(level: &str) {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.sql(&format!("ALTER DATABASE postgres SET default_transaction_isolation = '{level}'"));
    let standby = shop.server.replica().expect("a standby");
    let address = Proxy::start(standby.port()).expect("a proxy");
    for new_call in [|| call("order"), keyless_call] {
        address.retarget(standby.port());
        let pool = pool_at(address.port(), 1);
        let attempt = async || new_call().run_on(&pool, async |db, _| insert(db, "order").await).await;
        let (before, began) = (address.connections().accepted, Instant::now());
        for _ in 0..40 {
            let error = idem_error(attempt().await);
            assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), Some("25006"));
        }
        let opened = u128::from(address.connections().accepted - before);
        assert!(opened <= 2 + began.elapsed().as_millis() / 500, "{opened} connections");

        address.retarget(shop.server.port());
        timeout(LIMIT, async { while attempt().await.is_err() {} }).await.expect("calls resume");
    }
    assert_eq!(shop.stored(), (2, 1));
}

#[tokio::test]
async fn a_pool_behind_pgbouncer_recovers_after_a_failover() {
    let Some(shop) = Shop::start(&[]) else { return };
    let standby = shop.server.replica().unwrap();
    let address = Proxy::start(standby.port()).unwrap();
    let Some(bouncer) = PgBouncer::in_front_of_or_skip(address.port()) else { return };
    let pool = pool_at(bouncer.port(), 1);
    for _ in 0..3 {
        pay(&pool, "order").await.unwrap_err();
    }
    address.retarget(shop.server.port());
    resumes(&pool, "order").await;
}

#[tokio::test]
async fn a_silent_server_frees_the_place_of_a_call_at_any_round_trip() {
    let Some(shop) = Shop::start(&[]) else { return };
    let path = Proxy::start(shop.server.port()).unwrap();
    let pool = pool_at(path.port(), 1);
    let mut kinds = Vec::new();
    // The first round trip is `BEGIN`, and the last is the call's own or, on sqlx, the pool's ping.
    for replies in 0..u64::MAX {
        resumes(&pool, &format!("before-{replies}")).await;
        eventually("the pool has its connection", || is_idle(&pool)).await;
        path.hold(Direction::ToClient, true);
        let (shared, order) = (pool.clone(), replies.to_string());
        let calling =
            tokio::spawn(async move { call(&order).run_on(&shared, async |_, _| Ok::<_, BoxError>(())).await });
        let is_waiting = async || {
            eventually("a reply is held", || {
                path.held(Direction::ToClient) > 0 || is_idle(&pool) && calling.is_finished()
            })
            .await;
            path.held(Direction::ToClient) > 0
        };
        for _ in 0..replies {
            if is_waiting().await {
                // The client cannot send its next request in between, because this blocks its runtime.
                path.hold(Direction::ToClient, false);
                while path.held(Direction::ToClient) > 0 {
                    std::thread::yield_now();
                }
                path.hold(Direction::ToClient, true);
            }
        }
        if !is_waiting().await {
            break;
        }
        skip_ahead(STATEMENT_LIMIT).await;
        let result = timeout(LIMIT, calling).await.expect("the call ends").unwrap();
        kinds.push(result.is_err().then(|| idem_error(result).kind()));
        // An empty pool counts as idle.
        eventually("the place is free", || is_idle(&pool)).await;
        path.hold(Direction::ToClient, false);
    }
    kinds.dedup();
    assert_eq!(kinds[..2], [Some(UNAVAILABLE), Some(AMBIGUOUS)]);
    assert!(kinds[2..].iter().all(Option::is_none), "{kinds:?}");
}

#[tokio::test]
async fn cancelled_calls_leave_no_sessions_behind_a_locked_table() {
    let Some(shop) = Shop::start(&["max_prepared_transactions=1"]) else { return };
    let pool = shop.pool(2);
    shop.lock("payments");
    for _ in 0..2 {
        let [with_key, without_key] = calls().map(|call| call.run_on(&pool, async |db, _| insert(db, "order").await));
        tokio::select! {
            output = with_key => panic!("{output:?}"),
            output = without_key => panic!("{output:?}"),
            () = eventually("the bodies wait", || shop.sessions(WAITS_FOR_LOCK) == 2) => {}
        }
        skip_ahead(STATEMENT_LIMIT).await;
        eventually("the sessions end", || shop.sessions("true") == 0).await;
    }
    shop.unlock();
    pay(&pool, "order").await.unwrap();
}

#[tokio::test]
async fn a_lock_on_idems_table_leaves_at_most_one_session_for_each_connection() {
    for is_cancelled in [false, true] {
        let Some(shop) = Shop::start(&["max_prepared_transactions=1"]) else { return };
        let pool = shop.pool(SIZE);
        shop.lock("idem_records");
        let mut stuck = fill(&pool, "stuck");
        eventually("the claims wait", || shop.sessions(WAITS_FOR_LOCK) == SIZE).await;
        if is_cancelled {
            stuck.shutdown().await;
        }
        skip_ahead(STATEMENT_LIMIT).await;
        for result in timeout(LIMIT, stuck.join_all()).await.expect("the claims time out") {
            assert_eq!(idem_error(result).kind(), UNAVAILABLE);
        }
        assert_stalled(&pool).await;
        assert_eq!(shop.sessions(WAITS_FOR_LOCK), SIZE);
        shop.unlock();
        resumes(&pool, "stuck-0").await;
        assert_eq!(shop.stored(), (1, 1));
    }
}

#[tokio::test]
async fn an_idle_session_is_no_stall_for_a_login_that_switches_its_role() {
    let Some(shop) = Shop::start(&["max_prepared_transactions=1"]) else { return };
    shop.sql(
        "CREATE ROLE app; GRANT ALL ON ALL TABLES IN SCHEMA public TO app;
        CREATE ROLE web LOGIN IN ROLE app; ALTER ROLE web SET role = app",
    );
    let [pool, other] =
        [SIZE, 1].map(|size| connect(&url(shop.server.port()).replace("postgres@", "web@"), size, LIMIT));
    shop.lock("idem_records");
    let stuck = fill(&pool, "stuck");
    eventually("the claims wait", || shop.sessions(WAITS_FOR_LOCK) == SIZE).await;
    skip_ahead(STATEMENT_LIMIT).await;
    timeout(LIMIT, stuck.join_all()).await.expect("the claims time out");
    assert_stalled(&pool).await;

    // This session keeps the claims' tags while it is idle, as one does whose connection was lost.
    let take_tags = "SELECT pg_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint) FROM pg_locks
        WHERE locktype = 'advisory' AND mode = 'ShareLock'";
    let orphan = keyless_call().run_on(&other, async |db, _| {
        run(db, take_tags).await?;
        shop.unlock();
        let resuming = async move { resumes(&pool, "later").await };
        Ok::<_, BoxError>(tokio::spawn(resuming).await?)
    });
    orphan.await.unwrap();
    assert_eq!(shop.sql("SELECT count(*) FROM payments WHERE order_id = 'later'"), "1");
}

#[tokio::test]
async fn an_absent_standby_leaves_at_most_one_session_for_each_connection_and_no_commit_is_cancelled() {
    let Some(shop) = Shop::start(&["client_connection_check_interval=50ms"]) else { return };
    let pool = shop.stall_commits(shop.server.port()).await;
    let (visible, _) = shop.stored();
    assert_stalled(&pool).await;
    assert_eq!((shop.sessions(WAITS_FOR_STANDBY), shop.stored()), (SIZE, (visible, visible)));
    shop.require_standby("").await;
    resumes(&pool, "later").await;
    eventually("the commits finish", || shop.stored() == (visible + SIZE + 1, visible + SIZE + 1)).await;
}

#[tokio::test]
async fn a_pool_leaves_an_old_primary_whose_commits_have_stalled() {
    let Some(shop) = Shop::start(&[]) else { return };
    let standby = shop.server.replica().unwrap();
    let address = Proxy::start(shop.server.port()).unwrap();
    let pool = shop.stall_commits(address.port()).await;
    assert_stalled(&pool).await;
    assert_eq!(standby.psql("SELECT pg_promote()").unwrap(), "t");
    address.retarget(standby.port());
    let before = address.connections().accepted;
    let reconnect = async {
        while address.connections().accepted == before {
            // Several calls at once make the pool open a connection in place of one that was closed.
            let _ = timeout(Duration::from_secs(1), fill(&pool, "retry").join_all()).await;
        }
    };
    timeout(LIMIT, reconnect).await.expect("a connection is replaced");
}

#[tokio::test]
async fn the_connection_check_lasts_for_the_transaction_and_keeps_the_servers_own_interval() {
    for (own, expected) in [("0", "2s"), ("7s", "7s")] {
        let Some(shop) = Shop::start(&[&format!("client_connection_check_interval={own}")]) else { return };
        let pool = shop.pool(1);
        let note_interval = "INSERT INTO payments VALUES (current_setting('client_connection_check_interval'))";
        for call in calls() {
            call.run_on(&pool, async |db, _| run(db, note_interval).await).await.unwrap();
        }
        super::run_outside(&pool, note_interval).await.unwrap();
        assert_eq!(shop.sql("SELECT string_agg(order_id, ' ') FROM payments"), format!("{expected} {expected} {own}"));
    }
}

const REJECT_CHECK: &str = "
    CREATE FUNCTION set_config(text, text, boolean) RETURNS text LANGUAGE plpgsql AS $$
    BEGIN RAISE invalid_parameter_value USING MESSAGE = 'not on this platform'; END $$";

#[tokio::test]
async fn a_commit_that_waits_for_a_lock_stops_other_calls_only_if_no_check_ends_it() {
    for (lock, interval, is_rejected) in [
        ("SELECT FROM customers FOR UPDATE", "20s", false),
        ("LOCK customers", "20s", false),
        ("SELECT FROM customers FOR UPDATE", "1h", false),
        ("SELECT FROM customers FOR UPDATE", "0", true),
    ] {
        let interval_setting = format!("client_connection_check_interval={interval}");
        let settings = ["max_prepared_transactions=1", "search_path=public,pg_catalog", &interval_setting];
        let Some(shop) = Shop::start(&settings) else { return };
        shop.sql(
            "CREATE TABLE customers (id int PRIMARY KEY); INSERT INTO customers VALUES (1);
            CREATE TABLE invoices (customer int REFERENCES customers INITIALLY DEFERRED)",
        );
        if is_rejected {
            shop.sql(REJECT_CHECK);
        }
        shop.sql(&format!("BEGIN; {lock}; PREPARE TRANSACTION 'lock'"));
        let pool = shop.pool(SIZE);
        let invoice = call("invoice").run_on(&pool, async |db, _| run(db, "INSERT INTO invoices VALUES (1)").await);
        let time_out = async {
            eventually("the commit waits", || shop.sessions("wait_event_type = 'Lock'") == 1).await;
            skip_ahead(STATEMENT_LIMIT).await;
        };
        assert_eq!(idem_error(tokio::join!(invoice, time_out).0).kind(), AMBIGUOUS);
        if is_rejected || interval == "1h" {
            assert_stalled(&pool).await;
        } else {
            pay(&pool, "another customer").await.unwrap();
        }
    }
}

#[tokio::test]
async fn calls_work_on_a_server_that_rejects_the_connection_check() {
    let Some(shop) = Shop::start(&["search_path=public,pg_catalog"]) else { return };
    shop.sql(REJECT_CHECK);
    let rejections = || shop.server.log().unwrap().matches("ERROR:  not on this platform").count();
    for first in calls() {
        let pool = shop.pool(1);
        let before = rejections();
        first.run_on(&pool, async |db, _| insert(db, "first").await).await.unwrap();
        let after_first = rejections();
        shop.sql("DELETE FROM idem_records");
        for call in calls() {
            call.run_on(&pool, async |db, _| insert(db, "later").await).await.unwrap();
        }
        assert!(before < after_first && after_first == rejections(), "only a pool's first call tries");
    }
    assert_eq!(shop.stored(), (6, 1));
}

#[tokio::test]
async fn a_failed_call_does_not_wait_for_a_statement_that_its_body_has_abandoned() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    let impatient = call("order").run_on(&pool, async |db, _| {
        insert(db, "order").await?;
        tokio::select! {
            _ = run(db, "SELECT pg_sleep(600)") => pending().await,
            () = eventually("the statement runs", || shop.sessions("wait_event = 'PgSleep'") == 1) => {}
        }
        Err::<(), BoxError>("too slow".into())
    });
    assert_eq!(timeout(LIMIT, impatient).await.expect("the call returns").unwrap_err().to_string(), "too slow");
    shop.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    resumes(&pool, "order").await;
    assert_eq!(shop.stored(), (1, 1));
}
