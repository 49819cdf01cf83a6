//! A program written for 0060c40. It names the public paths that this release added.

#![allow(unused_imports, deprecated, reason = "naming a released path is the check")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use idem::admin::{
    AmendReply, Amending, Corrupt, Ending, Expected, Fence, Found, Identity, InspectReply, Inspection, Kept, Key,
    Listing, Reading, Record, ResolveReply, Resolving, Sampler, State, Status,
};
use idem::call::{Call, Errors};
use idem::queue::{QueueError, RedisStreams, Redrive, RedriveReport};
use idem::{ConfigError, Engine, Error, ErrorKind, OnCrash, Policy, idempotent, metrics};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const PAST_THE_LEASE: Duration = Duration::from_secs(31);

const _: fn() -> Engine = Engine::current;
const _: fn() -> Option<Engine> = Engine::try_current;
const _: fn(Call) -> Call = Call::at_most_once;
const _: ConfigError = ConfigError::AtMostOnce;

async fn _streams(client: redis::Client) -> Result<([BTreeMap<&'static str, usize>; 3], usize), QueueError> {
    let connect = move || {
        let client = client.clone();
        async move { client.get_multiplexed_async_connection().await }
    };
    let _ = RedisStreams::new_at(connect().await.unwrap(), "orders", "billing", "$").await?;
    let source = RedisStreams::connect_at(connect, "orders", "billing", "0").await?;
    source.redrive_with(Redrive::default()).await?;
    let redrive = Redrive::new().reasons(["unparsable"]).newer_than(SECOND).limit(1).dry_run(true);
    let report: RedriveReport = source.redrive_with(redrive).await?;
    let total = report.total_selected();
    Ok(([report.selected, report.skipped, report.too_old], total))
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum PayError {
    Declined,
    Stolen,
    Timeout,
    #[serde(skip)]
    Idem(ErrorKind),
}

impl From<Error> for PayError {
    fn from(error: Error) -> Self {
        Self::Idem(error.kind())
    }
}

const UNKNOWN: Result<u32, PayError> = Err(PayError::Idem(ErrorKind::UnknownOutcome));

/// Counts the charges.
#[derive(Clone, Default)]
struct Payments(Arc<AtomicU32>);

impl Payments {
    fn charges(&self) -> u32 {
        self.0.load(SeqCst)
    }

    async fn submit(&self, card: &str) -> Result<u32, PayError> {
        match card {
            "expired" => return Err(PayError::Declined),
            "stolen" => return Err(PayError::Stolen),
            _ => {}
        }
        let receipt = self.0.fetch_add(1, SeqCst) + 1;
        sleep(2 * SECOND).await;
        if card == "slow" { Err(PayError::Timeout) } else { Ok(receipt) }
    }

    #[idempotent(
        name = "once", key = order, at_most_once,
        reject = |error| *error == PayError::Declined, keep = |error| *error == PayError::Stolen,
    )]
    async fn once(&self, order: u32, card: &str) -> Result<u32, PayError> {
        self.submit(card).await
    }

    #[idempotent(name = "lookup", key = order, at_most_once, recover = async { Ok(Some(self.charges())) })]
    async fn once_with_lookup(&self, order: u32, card: &str) -> Result<u32, PayError> {
        self.submit(card).await
    }

    #[idempotent(name = "alone", key = order, recover = async { Ok(Some(self.charges())) })]
    async fn lookup_alone(&self, order: u32, card: &str) -> Result<u32, PayError> {
        self.submit(card).await
    }

    #[idempotent(name = "unknown", key = order, unknown = |error| *error == PayError::Timeout)]
    async fn classified(&self, order: u32, card: &str) -> Result<u32, PayError> {
        self.submit(card).await
    }

    #[idempotent(name = "detached", key = order, at_most_once, detach, wait = "5s")]
    async fn detached(&self, order: &str, card: &str) -> Result<u32, PayError> {
        self.submit(card).await
    }
}

#[tokio::test(start_paused = true)]
async fn at_most_once_blocks_a_key_after_an_unclassified_error_or_a_crash() {
    idem::test_engine!();
    let payments = Payments::default();
    assert_eq!(payments.once(1, "slow").await, Err(PayError::Timeout));
    assert_eq!(payments.classified(1, "slow").await, Err(PayError::Timeout));
    timeout(SECOND, payments.once(2, "visa")).await.unwrap_err();
    sleep(PAST_THE_LEASE).await;
    assert_eq!([payments.once(1, "slow").await, payments.once(2, "visa").await], [UNKNOWN, UNKNOWN]);
    assert_eq!((payments.classified(1, "slow").await, payments.charges()), (UNKNOWN, 3));
}

#[tokio::test(start_paused = true)]
async fn at_most_once_honors_reject_and_keep() {
    idem::test_engine!();
    let payments = Payments::default();
    assert_eq!([payments.once(1, "expired").await, payments.once(1, "visa").await], [Err(PayError::Declined), Ok(1)]);
    assert_eq!(payments.once(2, "stolen").await, Err(PayError::Stolen));
    assert_eq!(payments.once(2, "visa").await, Err(PayError::Idem(ErrorKind::Mismatch)));
}

#[tokio::test(start_paused = true)]
async fn recover_follows_an_unclassified_error_only_under_at_most_once() {
    idem::test_engine!();
    let payments = Payments::default();
    assert_eq!(payments.once_with_lookup(1, "slow").await, Err(PayError::Timeout));
    assert_eq!((payments.once_with_lookup(1, "slow").await, payments.charges()), (Ok(1), 1));

    assert_eq!(payments.lookup_alone(1, "slow").await, Err(PayError::Timeout));
    assert_eq!((payments.lookup_alone(1, "slow").await, payments.charges()), (Err(PayError::Timeout), 3));
    timeout(SECOND, payments.lookup_alone(2, "visa")).await.unwrap_err();
    sleep(PAST_THE_LEASE).await;
    assert_eq!((payments.lookup_alone(2, "visa").await, payments.charges()), (Ok(4), 4));
}

#[tokio::test(start_paused = true)]
async fn a_detached_call_outlives_its_borrowed_arguments_and_a_duplicate_waits() {
    idem::test_engine!();
    let payments = Payments::default();
    let (order, card) = ("order-1".to_owned(), "visa".to_owned());
    timeout(SECOND, payments.detached(&order, &card)).await.unwrap_err();
    drop((order, card));
    assert_eq!((payments.detached("order-1", "visa").await, payments.charges()), (Ok(1), 1));
}

#[tokio::test(start_paused = true)]
async fn forget_frees_a_finished_key_but_not_an_unknown_one() {
    idem::test_engine!();
    let payments = Payments::default();
    let forget = async |order: u32| Engine::current().operation("once").key(&order).forget().await;
    assert_eq!(forget(1).await, Ok(false));
    assert_eq!((payments.once(1, "visa").await, forget(1).await), (Ok(1), Ok(true)));
    assert_eq!(payments.once(1, "slow").await, Err(PayError::Timeout));
    assert_eq!(forget(1).await.unwrap_err().kind(), ErrorKind::UnknownOutcome);
}

#[tokio::test]
async fn the_builder_has_at_most_once() {
    let engine = Engine::in_memory();
    let call = || engine.operation("pay").key(&1).at_most_once().errors(Errors::<PayError>::new());
    assert_eq!(call().run(async |_| Err::<u32, _>(PayError::Timeout)).await, Err(PayError::Timeout));
    assert_eq!(call().run(async |_| Ok(1)).await, UNKNOWN);
    assert_eq!(call().recover(async || Ok(None)).run(async |_| Ok(2_u32)).await, Ok(2));

    let contradicted = engine.operation("pay").policy(Policy::inherit().on_crash(OnCrash::Rerun)).key(&2);
    let error = contradicted.at_most_once().run(async |_| Ok::<_, Error>(())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
}

#[test]
fn metrics_keep_their_names_and_labels() {
    for (constant, name, labels) in [
        (metrics::OLDEST_RUNNING_SECONDS, "idem_oldest_running_seconds", "operation"),
        (metrics::SAMPLER_UP, "idem_sampler_up", ""),
    ] {
        let metric = metrics::ALL.iter().find(|metric| metric.name == name).expect(name);
        assert_eq!((constant, metric.labels.join(" ").as_str()), (name, labels));
    }
    let buckets: BTreeMap<&'static str, &'static [f64]> = metrics::buckets().collect();
    assert!(!buckets["idem_lease_left_seconds"].is_empty());
}
