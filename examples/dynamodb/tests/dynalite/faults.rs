//! Calls while requests are lost, throttled or refused.

use std::cell::Cell;
use std::time::Duration;

use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::ScalarAttributeType::{N, S};
use idem::store::conformance::Intent;
use idem::store::protocol::List;
use idem::store::{Store as _, StoreError, StoreErrorKind};
use idem::{Engine, Error, ErrorKind, OnOutage, Outcome, Policy};
use idem_dynamodb_example::{DynamoStore, MAX_RESULT};
use tokio::net::TcpSocket;
use tokio::time::sleep;

use crate::link::{Fault, Link, QUOTED};
use crate::server::{Dynalite, TABLE, client, config};

const FAIL_OPEN: Policy = Policy::new().on_outage(OnOutage::RunUnprotected);

/// Returns an engine whose timeout tolerates a busy machine.
fn engine(store: DynamoStore, policy: Policy) -> Engine {
    Engine::builder(store).policy(policy).store_timeout(Duration::from_secs(5)).build().unwrap()
}

async fn ship(engine: &Engine, order: &str, runs: &Cell<u32>) -> Result<Outcome<u32>, Error> {
    engine.operation("orders.ship").key(order).run(async |_| Ok(runs.replace(runs.get() + 1).into())).await
}

#[tokio::test]
async fn a_first_call_takes_four_requests_and_a_replay_one() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let engine = engine(link.store(), Policy::new());
    let runs = Cell::new(0);
    ship(&engine, "order", &runs).await.unwrap();
    assert_eq!(link.operations(), ["GetItem", "PutItem", "GetItem", "PutItem"]);
    assert!(ship(&engine, "order", &runs).await.unwrap().is_replayed());
    assert_eq!(link.operations(), ["GetItem"]);
}

#[tokio::test]
async fn every_read_is_strongly_consistent() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    link.store().inspect(&Intent::new().identity).await.unwrap();
    link.store().list(&List::first(None)).await.unwrap();
    assert_eq!(link.operations(), ["GetItem", "Scan"]);
    assert_eq!(link.consistent_reads(), 2);
}

/// The writes are a claim and its release, a second claim, its renewal and its completion, and a deletion.
#[tokio::test]
async fn a_fault_in_any_write_repeats_nothing() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let engine = engine(link.store(), FAIL_OPEN.lease(Duration::from_secs(6)));
    for fault in [Fault::LoseReply, Fault::FailAfterApplying, Fault::LoseRequest] {
        for write in 0..6 {
            let order = format!("{fault:?}-{write}");
            let call = || engine.operation("orders.ship").key(&order);
            link.operations();
            link.inject_into_write(write, fault);
            let failed = call().run(async |_| Err::<(), Box<dyn std::error::Error>>("declined".into())).await;
            assert_eq!(failed.unwrap_err().to_string(), "declined", "{order}");
            let slow = call().run(async |attempt| {
                sleep(Duration::from_millis(2500)).await;
                Ok::<Outcome<u32>, Error>(attempt.number().into())
            });
            let shipped = slow.await.unwrap();
            assert!(*shipped == 2 && shipped.is_recorded(), "{order}: {shipped:?}");

            let runs = Cell::new(0);
            assert_eq!(*ship(&engine, &order, &runs).await.unwrap(), 2, "{order}");
            call().forget().await.unwrap();
            let writes = link.operations().iter().filter(|operation| *operation != "GetItem").count();
            assert!(writes >= 6, "{order} made only {writes} writes");
            assert!(!ship(&engine, &order, &runs).await.unwrap().is_replayed(), "{order}");
        }
    }
}

#[tokio::test]
async fn the_sdk_does_not_retry_and_a_failed_write_is_ambiguous() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let store = link.store();
    for fault in [Fault::FailAfterApplying, Fault::LoseReply] {
        link.inject_into_write(0, fault);
        let error = store.claim(&Intent::new().claim()).await.unwrap_err();
        assert_eq!(error.kind(), StoreErrorKind::Ambiguous, "{error:?}");
        assert!(!format!("{error:?}").contains(QUOTED), "{error:?}");
        assert_eq!(link.operations(), ["GetItem", "PutItem"]);
    }
}

#[tokio::test]
async fn a_throttled_or_denied_duplicate_does_not_run_unprotected() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let runs = Cell::new(0);
    ship(&engine(link.store(), FAIL_OPEN), "order", &runs).await.unwrap();
    for (status, code, cause) in [
        (400, "ProvisionedThroughputExceededException", "the request was throttled"),
        (400, "RequestLimitExceeded", "the request was throttled"),
        (400, "ThrottlingException", "the request was throttled"),
        (400, "TransactionConflictException", "another request is writing the item"),
        (400, "AccessDeniedException", "the credentials lack an IAM action"),
        (400, "ExpiredTokenException", "the credentials were rejected"),
        (400, "RequestExpired", "HTTP 400: RequestExpired"),
        (421, "InvalidEndpointException", "HTTP 421: InvalidEndpointException"),
        (429, "TooManyRequests", "HTTP 429: TooManyRequests"),
    ] {
        link.inject(move |_| Some(Fault::Refuse(status, code)));
        let error = ship(&engine(link.store(), FAIL_OPEN), "order", &runs).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable), "{code}");
        assert!(format!("{error:?}").contains(cause), "{error:?}");
        assert!(!format!("{error:?}").contains(QUOTED), "{error:?}");
    }
    assert_eq!(runs.get(), 1);
}

#[tokio::test]
async fn one_failed_read_is_no_outage() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let engine = engine(link.store(), FAIL_OPEN);
    let runs = Cell::new(0);
    ship(&engine, "order", &runs).await.unwrap();
    for fault in [Fault::LoseRequest, Fault::FailAfterApplying] {
        let mut once = Some(fault);
        link.inject(move |_| once.take());
        assert!(ship(&engine, "order", &runs).await.unwrap().is_replayed(), "{fault:?}");
    }
}

#[tokio::test]
async fn a_result_is_stored_once_throttling_or_an_outage_has_ended() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let engine = engine(link.store(), Policy::new());
    for fault in [Fault::Refuse(400, "ThrottlingException"), Fault::LoseRequest] {
        let order = format!("{fault:?}");
        let first = engine.operation("orders.ship").key(&order).run(async |_| {
            let until = std::time::Instant::now() + Duration::from_secs(3);
            link.inject(move |_| (std::time::Instant::now() < until).then_some(fault));
            Ok::<Outcome<u32>, Error>(7.into())
        });
        assert!(first.await.unwrap().is_recorded(), "{order}");
        assert_eq!(*ship(&engine, &order, &Cell::new(0)).await.unwrap(), 7);
    }
}

#[tokio::test]
async fn an_outage_fails_a_call_unless_it_may_run_unprotected() {
    // This keeps the port from other tests, but does not listen.
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let store = DynamoStore::new(&client(reserved.local_addr().unwrap().port()), TABLE);
    let runs = Cell::new(0);
    let error = ship(&engine(store.clone(), Policy::new()), "order", &runs).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
    assert_eq!(runs.get(), 0);
    ship(&engine(store, FAIL_OPEN), "order", &runs).await.unwrap();
    assert_eq!(runs.get(), 1);
}

#[tokio::test]
async fn a_result_that_is_too_large_does_not_run_again() {
    let dynalite = Dynalite::start().await;
    let engine = engine(dynalite.store(), Policy::new());
    // As JSON, a string takes two more bytes.
    for (length, is_stored) in [(MAX_RESULT - 2, true), (500_000, false)] {
        let call = || engine.operation("reports.build").key(&length);
        let first = call().run(async |_| Ok::<_, Error>("x".repeat(length))).await;
        assert_eq!(first.unwrap().len(), length);
        let duplicate = call().run(async |_| -> Result<String, Error> { panic!("it ran again") }).await;
        let expected = if is_stored { Ok(length) } else { Err(ErrorKind::ResultNotKept) };
        assert_eq!(duplicate.map(|report| report.len()).map_err(|error| error.kind()), expected);
    }
}

#[derive(Debug)]
struct NoCredentials;

impl ProvideCredentials for NoCredentials {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::ready(Err(CredentialsError::provider_error("the session has ended")))
    }
}

#[tokio::test]
async fn ready_names_the_cause() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    engine(link.store(), Policy::new()).ready().await.unwrap();

    dynalite.create_table("other-name", &[("pk", S)]).await;
    dynalite.create_table("other-type", &[("id", N)]).await;
    dynalite.create_table("sorted", &[("id", S), ("sk", S)]).await;
    let on = |table| DynamoStore::new(&dynalite.client, table);
    link.inject(|_| Some(Fault::Refuse(400, "UnrecognizedClientException")));
    let anonymous = Client::from_conf(config(dynalite.port).credentials_provider(NoCredentials).build());
    let anonymous = DynamoStore::new(&anonymous, TABLE);
    assert!(matches!(anonymous.claim(&Intent::new().claim()).await, Err(StoreError::Denied(_))));
    for (store, cause) in [
        (on("missing"), r#""missing": ResourceNotFoundException: the table does not exist"#),
        (on("other-name"), "its only key is the string `id`"),
        (on("other-type"), "its only key is the string `id`"),
        (on("sorted"), "its only key is the string `id`"),
        (link.store(), "the credentials were rejected"),
        (anonymous, "the session has ended"),
    ] {
        let error = engine(store, Policy::new()).ready().await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
