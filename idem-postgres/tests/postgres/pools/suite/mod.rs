//! The tests that the pool of every driver must pass. The parent module supplies the driver.

mod cancellation;
mod failures;
mod recovery;
mod sweeps;

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

use idem::call::Call;
use idem::store::StoreErrorKind;
use idem::{Engine, Error, ErrorKind, Fallback, OnConflict, Outcome, Policy};
use test_support::postgres::PgBouncer;
use test_support::{Postgres, Proxy};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::{Connection, Pool, ROUND_TRIPS, connect, insert, is_idle, run, run_outside};

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A limit that only a hang exceeds.
const LIMIT: Duration = Duration::from_secs(20);

const UNAVAILABLE: ErrorKind = ErrorKind::Store(StoreErrorKind::Unavailable);

/// A private server, with a table for the calls and one for the service's own writes.
pub(super) struct Shop {
    pub(super) server: Postgres,
}

impl Shop {
    pub(super) fn start(settings: &[&str]) -> Option<Self> {
        let shop = Self { server: Postgres::start_or_skip(settings)? };
        shop.sql(idem::postgres::SCHEMA);
        shop.sql("CREATE TABLE payments (order_id text); CREATE TABLE notes ()");
        Some(shop)
    }

    pub(super) fn pool(&self, size: u32) -> Pool {
        pool_at(self.server.port(), size)
    }

    /// Runs `sql` in a session of its own, which sees only what has been committed.
    fn sql(&self, sql: &str) -> String {
        self.server.psql(sql).expect("valid SQL")
    }

    pub(super) fn number(&self, query: &str) -> u32 {
        self.sql(query).parse().expect("a number")
    }

    /// Returns the numbers of payments and of records.
    pub(super) fn stored(&self) -> (u32, u32) {
        (self.number("SELECT count(*) FROM payments"), self.number("SELECT count(*) FROM idem_records"))
    }

    /// Counts the other sessions that meet `condition`.
    fn sessions(&self, condition: &str) -> u32 {
        let others = "backend_type = 'client backend' AND pid <> pg_backend_pid()";
        self.number(&format!("SELECT count(*) FROM pg_stat_activity WHERE {others} AND {condition}"))
    }

    fn open_transactions(&self) -> u32 {
        self.sessions("state <> 'idle'")
    }
}

fn url(port: u16) -> String {
    format!("postgres://postgres@127.0.0.1:{port}/postgres")
}

fn pool_at(port: u16, size: u32) -> Pool {
    connect(&url(port), size, LIMIT)
}

fn engine() -> Engine {
    Engine::transactions_only().build().expect("valid settings")
}

pub(super) fn call(order: &str) -> Call {
    engine().operation("pay").key(order)
}

fn keyless_call() -> Call {
    engine().operation("pay").policy(Policy::inherit().run_without_key()).key(&None::<&str>)
}

/// Returns a call with the key "order", and one without a key.
fn calls() -> [Call; 2] {
    [call("order"), keyless_call()]
}

/// Makes a write of the service's own, outside a transaction.
pub(super) async fn note(pool: &Pool) -> Result<(), BoxError> {
    run_outside(pool, "INSERT INTO notes DEFAULT VALUES").await
}

pub(super) async fn pay(pool: &Pool, order: &str) -> Result<Outcome<()>, BoxError> {
    call(order).run_on(pool, async |db, _| insert(db, order).await.map(Outcome::from)).await
}

fn idem_error<T: std::fmt::Debug>(result: Result<T, BoxError>) -> Error {
    *result.expect_err("an error").downcast().expect("an error of idem")
}

/// Lets the tasks that are ready start their timers, and then moves the clock.
async fn skip_ahead(duration: Duration) {
    tokio::time::sleep(Duration::from_millis(10)).await;
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

pub(super) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < LIMIT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_call_commits_its_writes_with_its_result_and_keeps_both_out_of_the_statements_text() {
    let Some(shop) = Shop::start(&["log_statement=all", "log_parameter_max_length=0"]) else { return };
    for is_replay in [false, true] {
        let pool = shop.pool(1);
        // Spawning also checks that the future is `Send`.
        let paid = tokio::spawn(async move {
            let paying = call("secret-order").run_on(&pool, async |db, _| {
                insert(db, "secret-order").await?;
                Ok::<Outcome<String>, BoxError>("secret-receipt".to_owned().into())
            });
            paying.await
        });
        let receipt = paid.await.unwrap().unwrap();
        assert_eq!((receipt.as_str(), receipt.is_replayed()), ("secret-receipt", is_replay));
        assert_eq!(shop.stored(), (1, 1));
    }
    let other = call("secret-order").fingerprint(&2).map_err(|error| error.kind());
    assert_eq!(other.run_on(&shop.pool(1), async |_, _| Ok(())).await, Err(ErrorKind::Mismatch));
    let log = shop.server.log().unwrap();
    assert!(log.contains("COMMIT") && !log.contains("secret") && !log.contains("WARNING"), "{log}");
}

#[tokio::test]
async fn a_first_call_and_a_replay_take_a_fixed_number_of_round_trips() {
    let Some(shop) = Shop::start(&[]) else { return };
    let proxy = Proxy::start(shop.server.port()).unwrap();
    let pool = pool_at(proxy.port(), 1);
    // On sqlx, idem caches its statements only once the application has cached one of its own.
    pay(&pool, "earlier").await.unwrap();
    let mut calls = Vec::new();
    for order in ["prepares the statements", "order", "order"] {
        eventually("the pool has its connection", || is_idle(&pool)).await;
        let before = proxy.round_trips();
        let outcome = call(order).run_on(&pool, async |_, _| Ok::<Outcome<u8>, Error>(1.into())).await.unwrap();
        eventually("the pool has its connection", || is_idle(&pool)).await;
        calls.push((outcome.is_replayed(), proxy.round_trips() - before));
    }
    assert_eq!(calls[1..], [(false, ROUND_TRIPS.0), (true, ROUND_TRIPS.1)]);
}

#[tokio::test]
async fn successful_calls_and_replays_count_as_commits_and_other_outcomes_as_rollbacks() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    for order in 0..20 {
        pay(&pool, &(order / 2).to_string()).await.unwrap();
    }
    keyless_call().run_on(&pool, async |db, _| insert(db, "order").await).await.unwrap();
    let mismatch = call("0").fingerprint(&2).run_on(&pool, async |_, _| Ok::<_, BoxError>(())).await;
    assert_eq!(idem_error(mismatch).kind(), ErrorKind::Mismatch);
    call("declined").run_on(&pool, async |_, _| Err::<(), BoxError>("declined".into())).await.unwrap_err();

    // A session reports its statistics when it ends.
    eventually("the pool has its connection", || is_idle(&pool)).await;
    shop.sql("SELECT pg_terminate_backend(pid, 20000) FROM pg_stat_activity WHERE query NOT LIKE '%pg_terminate%' AND backend_type = 'client backend'");
    assert_eq!(shop.number("SELECT xact_rollback FROM pg_stat_database WHERE datname = 'postgres'"), 2);
}

#[tokio::test]
async fn a_body_that_selects_another_table_fails_with_config() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.sql(&format!("CREATE SCHEMA tenant; SET search_path = tenant; {}", idem::postgres::SCHEMA));
    let pool = shop.pool(1);
    let book = async |db: &mut Connection, path| {
        insert(db, "order").await?;
        run(db, path).await
    };
    let other_table = "SET LOCAL search_path = tenant, public";
    let on_pool = call("order").run_on(&pool, async |db, _| book(db, other_table).await).await;
    let joined = keyless_call()
        .run_on(&pool, async |db, _| call("order").run_in(db, async |db, _| book(db, other_table).await).await);
    for error in [on_pool, joined.await].map(idem_error) {
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("a pool for each search_path"), "{error}");
    }
    assert_eq!((shop.stored(), shop.number("SELECT count(*) FROM tenant.idem_records")), ((0, 0), 0));

    let same_table = "SET LOCAL search_path = public, tenant";
    call("order").run_on(&pool, async |db, _| book(db, same_table).await).await.unwrap();
    assert!(pay(&pool, "order").await.unwrap().is_replayed());
}

#[tokio::test]
async fn a_body_that_keeps_another_role_is_first_advised_to_reset_it() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.sql("CREATE ROLE tenant");
    let pool = shop.pool(1);
    let error = idem_error(call("order").run_on(&pool, async |db, _| run(db, "SET LOCAL ROLE tenant").await).await);
    let message = error.to_string();
    assert!(message.split("grant").next().unwrap().contains("RESET ROLE"), "{message}");
    call("order").run_on(&pool, async |db, _| run(db, "SET LOCAL ROLE tenant; RESET ROLE").await).await.unwrap();
}

#[tokio::test]
async fn a_call_that_waits_for_a_duplicate_holds_no_connection() {
    let Some(shop) = Shop::start(&[]) else { return };
    let proxy = Proxy::start(shop.server.port()).unwrap();
    let pool = pool_at(proxy.port(), 1);
    let started = Notify::new();
    let may_finish = Notify::new();
    let first_pool = shop.pool(1);
    let first = call("order").run_on(&first_pool, async |db, _| {
        started.notify_one();
        may_finish.notified().await;
        insert(db, "order").await
    });
    let duplicates = async {
        started.notified().await;
        assert_eq!(idem_error(pay(&shop.pool(1), "order").await).kind(), ErrorKind::InFlight);
        let waits = Policy::inherit().on_conflict(OnConflict::Wait(LIMIT * 3));
        let waiting = engine().operation("pay").policy(waits).key("order");
        let waiting = waiting.run_on(&pool, async |_, _| -> Result<(), Error> { panic!("it ran") });
        let meanwhile = async {
            eventually("the duplicate has polled", || proxy.round_trips() > 8).await;
            note(&pool).await.expect("the only connection is free");
            may_finish.notify_one();
        };
        tokio::join!(waiting, meanwhile).0
    };
    let (first, duplicate) = tokio::join!(first, duplicates);
    first.unwrap();
    duplicate.unwrap();
    assert_eq!(shop.stored(), (1, 1));
}

/// Stops the first claim after it has taken its snapshot and before it locks its key, until `gate` advances.
const PAUSE_FIRST_CLAIM: &str = "
    CREATE SEQUENCE claims;
    CREATE SEQUENCE gate;
    ALTER FUNCTION idem_claim RENAME TO real_claim;
    CREATE FUNCTION idem_claim(wanted text, OUT record bytea, OUT life bigint, OUT turn boolean) LANGUAGE plpgsql AS $$
    BEGIN -- idem schema 3
        IF nextval('claims') = 1 THEN
            WHILE NOT (SELECT is_called FROM gate) LOOP PERFORM pg_sleep(0.01); END LOOP;
        END IF;
        SELECT * INTO record, life, turn FROM real_claim(wanted);
    END $$";

#[tokio::test]
async fn a_call_has_the_pools_isolation_level_and_does_not_run_if_its_snapshot_hides_a_duplicate() {
    let cases =
        [("read committed", false), ("repeatable read", false), ("serializable", false), ("serializable", true)];
    for (level, has_expired_record) in cases {
        let Some(shop) = Shop::start(&[&format!("default_transaction_isolation={level}")]) else { return };
        if has_expired_record {
            shop.sql("INSERT INTO idem_records VALUES ('pay::order', '', now())");
        }
        shop.sql(PAUSE_FIRST_CLAIM);
        let pool = shop.pool(2);
        let runs = AtomicU32::new(0);
        let pay = async || {
            let paying = call("order").run_on(&pool, async |db, _| {
                runs.fetch_add(1, SeqCst);
                run(db, "INSERT INTO payments VALUES (current_setting('transaction_isolation'))").await
            });
            paying.await
        };
        let overtake = async {
            eventually("the first claim pauses", || shop.sessions("wait_event = 'PgSleep'") == 1).await;
            pay().await.unwrap();
            shop.sql("SELECT nextval('gate')");
        };
        let (late, ()) = tokio::join!(pay(), overtake);
        late.unwrap();
        pay().await.unwrap();
        assert_eq!(runs.load(SeqCst), 1, "{level}");
        assert_eq!(shop.sql("SELECT order_id FROM payments"), level);
    }
}

#[tokio::test]
async fn an_expired_key_runs_although_a_sweep_deletes_its_record_during_the_claim() {
    for (level, is_renamed) in [("repeatable read", false), ("serializable", false), ("repeatable read", true)] {
        let Some(shop) = Shop::start(&[&format!("default_transaction_isolation={level}")]) else { return };
        shop.sql("INSERT INTO idem_records VALUES ('pay::order', '', now())");
        shop.sql(PAUSE_FIRST_CLAIM);
        let pool = shop.pool(2);
        let sweep = async {
            eventually("the claim pauses", || shop.sessions("wait_event = 'PgSleep'") == 1).await;
            shop.sql("DELETE FROM idem_records");
            shop.sql("SELECT nextval('gate')");
        };
        let mut builder = Engine::transactions_only();
        if is_renamed {
            builder = builder.fallback(Fallback::new().renamed("charge", "pay"));
        }
        let call = builder.build().unwrap().operation("pay").key("order");
        let paying = call.run_on(&pool, async |db, _| insert(db, "order").await);
        tokio::join!(paying, sweep).0.unwrap();
        assert_eq!(shop.stored(), (1, 1));
    }
}

#[tokio::test]
async fn a_read_only_server_replays_but_starts_no_body() {
    let Some(shop) = Shop::start(&[]) else { return };
    pay(&shop.pool(1), "paid").await.unwrap();
    shop.sql("ALTER DATABASE postgres SET default_transaction_read_only = on");
    let pool = shop.pool(1);
    assert!(pay(&pool, "paid").await.unwrap().is_replayed());
    let refused = idem_error(pay(&pool, "new").await);
    assert!(matches!(refused.kind(), ErrorKind::Store(_)) && !refused.follows_body(), "{refused:?}");
}

#[tokio::test]
async fn an_expired_key_runs_again() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    pay(&pool, "order").await.unwrap();
    shop.sql("UPDATE idem_records SET expires_at = now()");
    assert!(!pay(&pool, "order").await.unwrap().is_replayed());
    assert_eq!(shop.stored(), (2, 1));
}

#[tokio::test]
async fn a_nested_call_joins_the_transaction_that_it_takes_mutably() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    for (fails, stored) in [(true, (0, 0)), (false, (1, 2))] {
        let outer = call("outer").run_on(&pool, async |db, _| {
            call("inner").run_in(db, async |db, _| insert(db, "inner").await).await?;
            if fails { Err(BoxError::from("declined")) } else { Ok(()) }
        });
        assert_eq!(outer.await.is_err(), fails);
        assert_eq!(shop.stored(), stored);
    }
}

#[tokio::test]
async fn a_nested_call_on_the_same_pool_fails_with_config_and_one_on_another_pool_runs() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(3);
    let other_pool = shop.pool(1);
    let outer = call("outer").run_on(&pool, async |_, _| {
        let refused = idem_error(pay(&pool.clone(), "inner").await);
        assert_eq!(refused.kind(), ErrorKind::Config);
        assert!(refused.to_string().contains("`&mut`"), "{refused}");

        let middle = call("middle").run_on(&other_pool, async |db, _| {
            assert_eq!(idem_error(pay(&pool, "inner").await).kind(), ErrorKind::Config);
            insert(db, "middle").await
        });
        middle.await
    });
    outer.await.unwrap();
    assert_eq!(shop.stored(), (1, 2));
    pay(&pool, "inner").await.expect("the outer call has ended");
}

#[tokio::test]
async fn concurrent_calls_pay_once_through_pgbouncer() {
    let Some(shop) = Shop::start(&[]) else { return };
    let Some(bouncer) = PgBouncer::as_documented_or_skip(&shop.server) else { return };
    let pool = pool_at(bouncer.port(), 6);
    let calls = (0..60).map(|number| {
        let pool = pool.clone();
        async move {
            let waits = Policy::inherit().on_conflict(OnConflict::Wait(LIMIT));
            let order = (number / 3_u32).to_string();
            let paying = engine().operation("pay").policy(waits).key(&order);
            paying.run_on(&pool, async move |db, _| insert(db, &order).await).await.unwrap();
            note(&pool).await.unwrap();
        }
    });
    calls.collect::<JoinSet<_>>().join_all().await;
    assert_eq!((shop.stored(), shop.number("SELECT count(*) FROM notes")), ((20, 20), 60));
    eventually("all transactions end", || shop.open_transactions() == 0).await;
}
