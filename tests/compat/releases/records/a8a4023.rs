//! The records of a8a4023, which added no format, but gave a meaning to the TTL and the floor of an unknown outcome.

use compat::settling;
use idem::call::Key;
use idem::store::protocol::{Expected, HORIZON};
use idem::{Identity, Policy, SqliteStore};

use super::*;

/// Also checks that the current code writes both fields as the release does, which must be able to read them. Only
/// the horizon is new.
async fn check_settling(server: &impl Server, engine: &Engine, file: &str) {
    let fixtures = read(file);
    for Fixture { case, records, expected } in &fixtures {
        assert_eq!(&settling::probe(server, engine, records).await, expected, "{file}: {case}");
    }
    let released = |case: &str| {
        let (floor, minutes) = floor_and_minutes(&fixtures.iter().find(|it| it.case == case).expect(case).records);
        (floor, minutes + HORIZON.cast_signed() / 60_000)
    };

    server.load(&[]).await;
    let call = states::call(engine, "", Policy::new().lease(Duration::from_hours(1)), 5, true);
    call.run(async |_| Err::<String, _>(states::Failure::Timeout)).await.expect_err("a timeout");
    assert_eq!(floor_and_minutes(&server.dump().await), released("timeout"));

    server.load(&[]).await;
    let identity = Identity::new("pay", None, &Key::of("k").expect("a key"));
    engine.amend(&identity, Expected::Absent).unknown().await.expect("a reply");
    assert_eq!(floor_and_minutes(&server.dump().await), released("set_unknown"));
    assert_eq!(released("set_unknown").0, 0);
}

/// Returns the floor of an unknown outcome, and its TTL in minutes.
fn floor_and_minutes(rows: &[Row]) -> (u64, i64) {
    let record = Record::from_bytes(&rows[0].bytes().into()).expect("a record");
    let State::Unknown(owner) = record.state else { panic!("the outcome is not unknown") };
    (owner.floor, (rows[0].ttl + 30_000) / 60_000)
}

#[tokio::test]
async fn unknown_outcomes_of_a8a4023_keep_their_dates_and_blocks_on_redis() {
    let redis = RedisServer::start().expect("redis-server");
    for store in stores(&redis) {
        check_settling(&redis, &engine(store, None), "a8a4023/settling").await;
    }
}

#[tokio::test]
async fn unknown_outcomes_of_a8a4023_keep_their_dates_and_blocks_on_postgres() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    let pool = sqlx::PgPool::connect(&server.url()).await.expect("a connection");
    sqlx::raw_sql(idem::postgres::SCHEMA).execute(&pool).await.expect("a valid schema");
    check_settling(&pool, &engine(PostgresStore::new(&pool), None), "a8a4023/postgres-settling").await;
}

#[tokio::test]
async fn unknown_outcomes_of_a8a4023_keep_their_dates_and_blocks_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("idem.db");
    let engine = engine(SqliteStore::open(&path).unwrap(), None);
    check_settling(&rusqlite::Connection::open(&path).unwrap(), &engine, "a8a4023/sqlite-settling").await;
}
