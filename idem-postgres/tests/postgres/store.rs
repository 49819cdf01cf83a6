//! Calls without a transaction, on a `PostgresStore`.

use std::time::Duration;

use idem::postgres::PostgresStore;
use idem::{Engine, Error, ErrorKind, OnConflict, Outcome, Policy, with_engine};

use crate::support::Db;

const LEASE: Duration = Duration::from_millis(400);

#[tokio::test]
async fn calls_with_and_without_a_transaction_get_the_results_of_each_other() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = Engine::new(PostgresStore::new(&db.pool));
    let call = || engine.operation("orders.ship").key("order").fingerprint(&());
    let in_transaction = async || -> Result<Outcome<u32>, Error> {
        let mut tx = db.pool.begin().await.expect("a transaction");
        call().run_in(&mut tx, async |_, _| Ok(8.into())).await
    };
    let first = call().run(async |_| {
        assert_eq!(in_transaction().await.expect_err("it runs here").kind(), ErrorKind::InFlight);
        Ok::<u32, Error>(7)
    });
    assert_eq!(first.await.unwrap(), 7);
    assert_eq!(*in_transaction().await.unwrap(), 7);
}

/// The application's connections are all taken, and the body takes longer than its lease.
#[tokio::test]
async fn a_lease_is_renewed_while_others_wait_for_the_result() {
    let Some(db) = Db::start(&[]).await else { return };
    let policy = Policy::new().lease(LEASE).on_conflict(OnConflict::Wait(Duration::from_secs(30)));
    let engine = Engine::builder(PostgresStore::new(&db.pool)).policy(policy).build().unwrap();
    let mut taken = Vec::new();
    while let Some(connection) = db.pool.try_acquire() {
        taken.push(connection);
    }
    let call = async || -> Result<Outcome<u32>, Error> {
        let call = engine.operation("reports.build").key("2026-11").fingerprint(&());
        let build = async |_| {
            tokio::time::sleep(3 * LEASE).await;
            Ok(12.into())
        };
        call.run(build).await
    };
    let (first, second) = tokio::join!(call(), call());
    let replayed = [first, second].map(|outcome| outcome.unwrap().is_replayed());
    assert_eq!(replayed.into_iter().filter(|is_replayed| *is_replayed).count(), 1);
}

#[tokio::test]
async fn an_unknown_outcome_can_be_resolved() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = Engine::new(PostgresStore::new(&db.pool));
    with_engine(engine.clone(), async {
        charge("order").await.unwrap_err();
        let refused = charge("order").await.unwrap_err();
        let unknown = Error::extract(&*refused).expect("idem's own");
        assert_eq!(unknown.kind(), ErrorKind::UnknownOutcome);
        let identity = unknown.identity().unwrap();
        let fence = unknown.fence().unwrap();
        engine.resolve(identity, fence).completed(&"receipt".to_owned()).await.unwrap();
        assert_eq!(charge("order").await.unwrap(), "receipt");
    })
    .await;
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[idem::idempotent(name = "payments.charge", key = order, unknown = is_io)]
async fn charge(order: &str) -> Result<String, BoxError> {
    Err(std::io::Error::other("no answer").into())
}

fn is_io(error: &BoxError) -> bool {
    error.is::<std::io::Error>()
}
