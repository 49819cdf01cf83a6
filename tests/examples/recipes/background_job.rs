//! A background job. The tests in `background_job/apalis` run it on a real worker, in the step `jobs`.

recipe!(background_job);

use futures_util::future::BoxFuture;
use idem::{Engine, RedisStore};
use support::drills::excuses::{CRASH, ERROR, OUTAGE, SHUTDOWN};
use support::drills::{Caller, Recipe, SERVICE, respond};
use support::traffic::{Day, Traffic};
use test_support::RedisServer;

const UNDELIVERABLE: u64 = 13;
/// The delivery of this order outlasts the recipe's limit.
const HUNG: u64 = 600;

/// Makes a delivery take as many seconds as the order's number.
fn start_mail_server() {
    downstream::on("deliver", async |request| {
        let order = request.arguments.parse()?;
        anyhow::ensure!(order != UNDELIVERABLE, "the mail server is down");
        tokio::time::sleep(Duration::from_secs(order)).await;
        Ok(())
    });
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_is_enqueued_again_only_while_the_original_runs() {
    idem::test_engine!();
    start_mail_server();
    let job = Receipt { order: 5 };
    tokio::try_join!(perform(job.clone()), perform(job.clone())).unwrap();
    assert_eq!(downstream::take("enqueue"), ["5"]);

    perform(job).await.unwrap();
    assert_eq!(downstream::take("enqueue"), [""; 0]);
    assert_eq!(downstream::take("deliver"), ["5"]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_a_shutdown_refuses_is_enqueued_again() {
    idem::test_engine!();
    Engine::current().shutdown(Duration::ZERO).await;
    perform(Receipt { order: 1 }).await.unwrap();
    assert_eq!(downstream::take("enqueue"), ["1"]);
}

#[tokio::test(start_paused = true)]
async fn the_errors_of_the_body_are_left_to_the_runner() {
    idem::test_engine!();
    start_mail_server();
    for order in [UNDELIVERABLE, HUNG] {
        perform(Receipt { order }).await.unwrap_err();
    }
    assert_eq!(downstream::take("enqueue"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_lost_its_lease_is_left_to_the_runner() {
    use idem::testing::{FaultyStore, StoreFault, StoreRequest};

    start_mail_server();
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
    assert_eq!(downstream::take("enqueue"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_call_finishes_although_the_runner_cancels_its_job() {
    idem::test_engine!();
    start_mail_server();
    tokio::time::timeout(Duration::from_secs(5), perform(Receipt { order: 10 })).await.unwrap_err();
    assert_eq!(Engine::current().shutdown(Duration::from_secs(20)).await, 0);
    assert_eq!(downstream::take("deliver"), ["10"]);
}

#[tokio::test]
async fn a_wrong_password_enqueues_a_copy() {
    let server = RedisServer::start().unwrap();
    let store = RedisStore::from_url(&server.url().replace("//", "//nobody:wrong@")).unwrap();
    idem::with_engine(Engine::new(store), perform(Receipt { order: 1 })).await.unwrap();
    assert_eq!(downstream::take("enqueue"), ["1"]);
}

/// The drill's caller stands in for the runner, so its next try is the copy.
fn request(_is_retry: bool) -> BoxFuture<'static, bool> {
    downstream::on("enqueue", async |_| anyhow::bail!("the job is in the queue again"));
    respond(call())
}

const DRILLS: Recipe = Recipe {
    effect: Some("deliver"),
    caller: Some(Caller { request, timeout: 3600, pause: 1 }),
    // The recipe limits a job to 15 seconds.
    work: &[4, 12],
    excuses: &[CRASH, ERROR, SHUTDOWN, OUTAGE],
    ..SERVICE
};

#[test]
fn survives_the_quick_drills() {
    DRILLS.run_quick_drills();
}

#[test]
#[ignore = "slow"]
fn survives_the_slow_drills() {
    DRILLS.run_slow_drills();
}

/// Runs a job every minute. One in twenty was enqueued twice, so two workers start it at once.
async fn traffic(minute: u32) {
    downstream::takes("deliver", Duration::from_millis(500));
    downstream::on("enqueue", async |request| send_receipt(&Receipt { order: request.arguments.parse()? }).await);
    let job = || perform(Receipt { order: minute.into() });
    if minute.is_multiple_of(20) {
        tokio::try_join!(job(), job()).expect("both are done");
    } else {
        job().await.expect("it is done");
    }
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("background job", || Day::of(traffic)).check();
}
