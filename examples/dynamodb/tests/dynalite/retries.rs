//! Which requests the store sends again, and how often.

use std::iter;
use std::time::Duration;

use idem::store::conformance::Intent;
use idem::store::protocol::{Amendment, ClaimReply, Expected, List};
use idem::store::record::Fence;
use idem::store::{Store as _, StoreError, StoreErrorKind};
use idem::{Engine, Error, ErrorKind, OnOutage, Policy};
use idem_dynamodb_example::DynamoStore;
use tokio::time::timeout;

use crate::link::{Fault, Link};
use crate::server::Dynalite;

const THROTTLED: [Fault; 3] = [
    Fault::Refuse(400, "ProvisionedThroughputExceededException"),
    Fault::Refuse(400, "RequestLimitExceeded"),
    Fault::Refuse(400, "ThrottlingException"),
];
const OPERATIONS: [&str; 4] = ["GetItem", "PutItem", "DeleteItem", "Scan"];

/// Returns a store that has time for all its retries on a busy machine.
fn patient_store(link: &Link) -> DynamoStore {
    let mut store = link.store();
    store.set_timeout(Duration::from_mins(10));
    store
}

/// Injects `faults` into the first requests of `operation`. Returns the step's result, and the number of such requests.
async fn step_with(link: &Link, operation: &'static str, faults: Vec<Fault>) -> (Result<(), StoreError>, usize) {
    let store = patient_store(link);
    let intent = Intent::new();
    link.inject(|_| None);
    let fence = complete(&store, &intent).await;
    let mut faults = faults.into_iter();
    link.inject(move |requested| if requested == operation { faults.next() } else { None });
    link.operations();
    let result = match operation {
        "GetItem" => store.inspect(&intent.identity).await.map(drop),
        "PutItem" => store.claim(&Intent::new().claim()).await.map(drop),
        "DeleteItem" => store.amend(&intent.amend(Expected::Completed(fence), Amendment::Forget)).await.map(drop),
        _ => store.list(&List::first(None)).await.map(drop),
    };
    (result, link.operations().iter().filter(|requested| *requested == operation).count())
}

async fn complete(store: &DynamoStore, intent: &Intent) -> Fence {
    let claim = intent.claim();
    let Ok(ClaimReply::Acquired(grant)) = store.claim(&claim).await else { panic!("the key is new") };
    store.complete(&intent.complete(&claim, grant, "1", false)).await.unwrap();
    grant.fence
}

#[tokio::test]
async fn each_kind_of_request_is_retried_three_times_while_it_is_throttled() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    for operation in OPERATIONS {
        let (result, requests) = step_with(&link, operation, THROTTLED.to_vec()).await;
        assert!(result.is_ok() && requests == 4, "{operation}: {result:?} after {requests} requests");

        let (result, requests) = step_with(&link, operation, THROTTLED.repeat(10)).await;
        assert!(format!("{result:?}").contains("Throttled"), "{operation}: {result:?}");
        assert_eq!(requests, 4, "{operation}");
    }
}

/// A write that was applied would fail its own condition if it were sent again.
#[tokio::test]
async fn no_request_is_sent_again_after_a_lost_reply_or_a_server_error() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    for operation in OPERATIONS {
        for fault in [Fault::LoseReply, Fault::FailAfterApplying, Fault::Refuse(503, "ServiceUnavailable")] {
            for faults in [vec![fault], vec![THROTTLED[0], fault]] {
                let (result, requests) = step_with(&link, operation, faults.clone()).await;
                assert_eq!(result.unwrap_err().kind(), StoreErrorKind::Ambiguous, "{operation}: {faults:?}");
                assert_eq!(requests, faults.len(), "{operation}: {faults:?}");
            }
        }
    }
}

#[tokio::test]
async fn ready_retries_its_read_after_any_error() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let engine = Engine::new(link.store());
    for fault in [THROTTLED[0], Fault::Refuse(500, "InternalServerError"), Fault::LoseReply] {
        let mut once = iter::once(fault);
        link.inject(move |_| once.next());
        engine.ready().await.unwrap();
        assert_eq!(link.operations(), ["GetItem"; 2], "{fault:?}");

        link.inject(move |_| Some(fault));
        engine.ready().await.unwrap_err();
        assert_eq!(link.operations(), ["GetItem"; 4], "{fault:?}");
    }
}

/// Four slow tries would outlast the timeout, which the engine would take for an outage.
#[tokio::test]
async fn slow_throttling_is_not_retried_and_does_not_run_a_call_unprotected() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let policy = Policy::new().on_outage(OnOutage::RunUnprotected);
    let engine = Engine::builder(link.store()).policy(policy).store_timeout(Duration::from_secs(5)).build().unwrap();
    link.inject(|_| Some(Fault::ThrottleSlowly(Duration::from_secs(1))));
    let result = engine.operation("orders.ship").key("order").run(async |_| Ok::<_, Error>(())).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
    assert_eq!(link.operations(), ["GetItem"]);
}

#[tokio::test]
async fn a_retry_that_hangs_is_reported_as_throttled_only_for_a_read() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let policy = Policy::new().on_outage(OnOutage::RunUnprotected);
    let engine = Engine::builder(link.store()).policy(policy).store_timeout(Duration::from_secs(10)).build().unwrap();
    let hang = Fault::ThrottleSlowly(Duration::from_mins(10));
    let mut faults = [THROTTLED[0], hang].into_iter().cycle();
    link.inject(move |_| faults.next());
    let result = engine.operation("orders.ship").key("order").run(async |_| Ok::<_, Error>(())).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Store(StoreErrorKind::Unavailable));

    let mut store = link.store();
    store.set_timeout(Duration::from_secs(30));
    let mut faults = [THROTTLED[0], hang].into_iter();
    link.inject(move |operation| if operation == "PutItem" { faults.next() } else { None });
    let claim = Intent::new().claim();
    let reply = timeout(Duration::from_secs(7), store.claim(&claim)).await;
    assert!(reply.is_err(), "the write may still be applied, but the store replied {reply:?}");
}

#[tokio::test]
async fn a_slow_read_leaves_no_time_to_retry_its_write() {
    let dynalite = Dynalite::start().await;
    let link = Link::start(&dynalite).await;
    let mut store = link.store();
    store.set_timeout(Duration::from_secs(5));
    let slow = Fault::Delay(Duration::from_millis(600));
    link.inject(move |operation| Some(if operation == "GetItem" { slow } else { THROTTLED[0] }));
    store.claim(&Intent::new().claim()).await.unwrap_err();
    assert_eq!(link.operations(), ["GetItem", "PutItem"]);
}
