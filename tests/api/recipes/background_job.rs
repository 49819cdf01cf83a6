//! A background job. `tests/jobs` runs it on a real worker.

include!("../../../examples/recipes/background_job.rs");

use std::cell::RefCell;

use idem::{Engine, RedisStore};
use test_support::RedisServer;

#[derive(Clone, serde::Serialize)]
struct Receipt {
    order: u64,
}

const UNDELIVERABLE: u64 = 13;
/// The delivery of this order outlasts the recipe's limit.
const HUNG: u64 = 600;

thread_local! {
    static DELIVERED: RefCell<Vec<u64>> = RefCell::default();
    static ENQUEUED: RefCell<Vec<u64>> = RefCell::default();
}

/// Takes as many seconds as the order's number.
async fn deliver(job: &Receipt) -> anyhow::Result<()> {
    anyhow::ensure!(job.order != UNDELIVERABLE, "the mail server is down");
    tokio::time::sleep(Duration::from_secs(job.order)).await;
    DELIVERED.with_borrow_mut(|orders| orders.push(job.order));
    Ok(())
}

async fn enqueue(job: Receipt) -> anyhow::Result<()> {
    ENQUEUED.with_borrow_mut(|orders| orders.push(job.order));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_is_enqueued_again_only_while_the_original_runs() {
    idem::test_engine!();
    let job = Receipt { order: 5 };
    tokio::try_join!(perform(job.clone()), perform(job.clone())).unwrap();
    assert_eq!(ENQUEUED.take(), [5]);

    perform(job).await.unwrap();
    assert_eq!(ENQUEUED.take(), [0_u64; 0]);
    assert_eq!(DELIVERED.take(), [5]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_a_shutdown_refuses_is_enqueued_again() {
    idem::test_engine!();
    Engine::current().shutdown(Duration::ZERO).await;
    perform(Receipt { order: 1 }).await.unwrap();
    assert_eq!(ENQUEUED.take(), [1]);
}

#[tokio::test(start_paused = true)]
async fn the_errors_of_the_body_are_left_to_the_runner() {
    idem::test_engine!();
    for order in [UNDELIVERABLE, HUNG] {
        perform(Receipt { order }).await.unwrap_err();
    }
    assert_eq!(ENQUEUED.take(), [0_u64; 0]);
}

#[cfg(feature = "testing")]
#[tokio::test(start_paused = true)]
async fn a_job_that_lost_its_lease_is_left_to_the_runner() {
    use idem::testing::{FaultyStore, StoreFault, StoreRequest};

    let store = FaultyStore::new(idem::MemoryStore::new());
    store.faults().always(StoreRequest::Renew, StoreFault::Fail);
    let policy = idem::Policy::new().lease(Duration::from_secs(3));
    let engine = Engine::builder(store).policy(policy).build().unwrap();
    let job = || idem::with_engine(engine.clone(), perform(Receipt { order: 10 }));
    let takeover = async {
        tokio::time::sleep(Duration::from_secs(8)).await;
        job().await
    };
    let (original, _) = tokio::join!(job(), takeover);
    assert_eq!(original.unwrap_err().downcast_ref().map(idem::Error::kind), Some(idem::ErrorKind::LeaseLost));
    assert_eq!(ENQUEUED.take(), [0_u64; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_call_finishes_although_the_runner_cancels_its_job() {
    idem::test_engine!();
    tokio::time::timeout(Duration::from_secs(5), perform(Receipt { order: 10 })).await.unwrap_err();
    assert_eq!(Engine::current().shutdown(Duration::from_secs(20)).await, 0);
    assert_eq!(DELIVERED.take(), [10]);
}

#[tokio::test]
async fn a_wrong_password_enqueues_a_copy() {
    let server = RedisServer::start().unwrap();
    let store = RedisStore::from_url(&server.url().replace("//", "//nobody:wrong@")).unwrap();
    idem::with_engine(Engine::new(store), perform(Receipt { order: 1 })).await.unwrap();
    assert_eq!(ENQUEUED.take(), [1]);
}
