//! A program written for 99ffc32. It names the public paths that this release added or hid.

#![allow(unused_imports, deprecated, reason = "naming a released path is the check")]

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::time::{Duration, SystemTime};

use idem::admin::{AmendReply, Expected, Fence, Identity, InspectReply, Key};
use idem::call::{Argument, CarriesIdem, Errors, Reply};
use idem::queue::{QueueError, RedisStreams, Redrive, RedriveReport};
use idem::store::Store;
use idem::store::protocol::Amend;
use idem::{Attempt, Engine, Error, ErrorKind, MemoryStore, OnCrash, Policy, idempotent, metrics};

const AT_MOST_ONCE: Policy = Policy::inherit().at_most_once();

const _: () = assert!(AT_MOST_ONCE.get_at_most_once());
const _: fn(&MemoryStore, &Identity) -> u64 = <MemoryStore as Store>::shard;
const _: fn(&Amend) -> bool = |amend| amend.resets;
const _: OnCrash = OnCrash::Recover;

async fn _shutdown(engine: Engine) -> std::io::Result<()> {
    tokio::spawn(idem::shutdown_signal()?).await?;
    engine.shutdown(Duration::from_secs(20)).await;
    Ok(())
}

async fn _hidden(engine: &Engine, identity: &Identity, fence: Fence) -> Result<bool, Error> {
    engine.forget(identity, fence).await?;
    engine.forget_running(identity, fence).await?;
    engine.is_replica().await
}

async fn _streams(client: redis::Client) -> Result<([Option<SystemTime>; 2], Vec<String>), QueueError> {
    let connection = client.get_multiplexed_async_connection().await.unwrap();
    let source = RedisStreams::existing(connection, "orders", "billing").await?;
    let redrive = Redrive::new().on_progress(|_: &RedriveReport| ControlFlow::Break(()));
    let report = source.redrive_with(redrive).await?;
    Ok(([report.oldest, report.oldest_selected], report.warnings))
}

#[derive(Debug, PartialEq)]
enum PayError {
    Declined,
    Timeout,
    Idem(ErrorKind),
}

impl From<Error> for PayError {
    fn from(error: Error) -> Self {
        Self::Idem(error.kind())
    }
}

#[idempotent(name = "charge", key = order, skip(card, keys), reject = |error| *error == PayError::Declined)]
async fn charge(order: u32, card: &str, keys: &RefCell<Vec<String>>) -> Result<(), PayError> {
    let request = async |key: String| {
        keys.borrow_mut().push(key);
        match card {
            "expired" => Err(PayError::Declined),
            "slow" => Err(PayError::Timeout),
            _ => Ok(()),
        }
    };
    Attempt::current().with_provider_key("bank", request, |error| *error == PayError::Declined).await
}

#[tokio::test]
async fn a_provider_key_changes_after_a_decline_but_not_after_a_timeout() {
    idem::test_engine!();
    let keys = RefCell::default();
    assert_eq!(charge(1, "expired", &keys).await, Err(PayError::Declined));
    assert_eq!(charge(1, "slow", &keys).await, Err(PayError::Timeout));
    assert_eq!(charge(1, "visa", &keys).await, Ok(()));

    let first = Identity::new("charge", None, &Key::of(&1).unwrap()).downstream_key("bank");
    assert_eq!(keys.into_inner(), [first.clone(), format!("{first}-1"), format!("{first}-1")]);
}

#[tokio::test]
async fn a_policy_with_at_most_once_blocks_a_key_after_an_unclassified_error() {
    let engine = Engine::in_memory();
    let call = || engine.operation("pay").policy(AT_MOST_ONCE).key(&1).errors(Errors::<PayError>::new());
    assert_eq!(call().run(async |_| Err::<u32, _>(PayError::Timeout)).await, Err(PayError::Timeout));
    assert_eq!(call().run(async |_| Ok(1_u32)).await, Err(PayError::Idem(ErrorKind::UnknownOutcome)));
}

#[tokio::test]
async fn an_amendment_forgets_the_arguments_of_a_failed_attempt() {
    let engine = Engine::in_memory();
    let call = |cents: u32| engine.operation("pay").key(&1).fingerprint(&cents);
    assert_eq!(call(5).run(async |_| Err::<u32, _>(PayError::Timeout)).await, Err(PayError::Timeout));

    let identity = Identity::new("pay", None, &Key::of(&1).unwrap());
    let Ok(InspectReply::Known(known)) = engine.inspect(&identity).await else { panic!("there is no record") };
    assert!(matches!(engine.amend(&identity, Expected::of(&known)).forget().await, Ok(AmendReply::Amended(_))));
    assert_eq!(call(6).run(async |attempt| Ok::<_, PayError>(attempt.number())).await, Ok(1));
}

#[test]
fn metrics_keep_their_names_and_labels() {
    assert_eq!(metrics::ADMISSION_WAIT_SECONDS, "idem_admission_wait_seconds");
    let metric = metrics::ALL.iter().find(|metric| metric.name == metrics::ADMISSION_WAIT_SECONDS).unwrap();
    assert_eq!(metric.labels, ["operation"]);
}
