//! A program written for c11a728. It omits only the items that `docs/upgrading.md` lists as needing source changes.

#![allow(deprecated, unused_imports, reason = "importing a released path is the check")]

use std::num::NonZeroUsize;
use std::time::Duration;

use idem::conformance::{self, Intent};
use idem::metrics::{self, Metric, MetricKind};
use idem::store::{
    self, Cause, Claim, ClaimReply, Complete, CompleteReply, Cursor, Found, GivenUp, Grant, InspectReply,
    Inspection as _, OnCrash as _, Page, Release, ReleaseReply, Renew, RenewReply, Replay, Settle, SettleReply,
    Settlement, Standing as _, Store as _, StoreError, StoreErrorKind as _, Survey,
};
use idem::{
    AlreadyInstalled, Argument, Attempt, BuildError, Call, CarriesIdem, Codec, ConfigError, DecodeError, DecodeReason,
    EncodeError, Engine, EngineBuilder, Error, ErrorKind, Fence, FieldsWriter, Fingerprint, FingerprintBuilder,
    FingerprintError, IdempotencyKey, Inspection, InvalidKey, Judged, Keepable, KeepableError, Key, KeyWriter, Loss,
    MemoryStore, Named, OnConflict, OnCrash, OnLoss, OnOutage, OnUnrecorded, Operation, Outcome, Policy, Recovering,
    RedisCause, RedisStore, RedisStoreBuilder, Reply, Sampler, Seen, Settling, Standing, Store, StoreErrorKind,
    attempt, idempotent, install, observe, with_engine,
};
use idem_core::protocol::UNCERTAIN_LINGER;
use idem_core::record::{Claimed, Origin, State};
use idem_core::store::{Claim as _, Found as _, Settle as _};
use idem_core::{
    Inspection as _, KeepableError as _, Named as _, OnLoss as _, Seen as _, Settling as _, Standing as _,
};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// `None` is the body's own error.
type Failure = Option<Error>;

struct Order(u32);

impl IdempotencyKey for Order {
    fn write_key(&self, key: &mut KeyWriter) {
        key.part(self.0);
    }

    fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
        rest.fields(|fields: FieldsWriter<'_>| fields.field("order", &self.0))
    }
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Declined(String);

impl From<Error> for Declined {
    fn from(error: Error) -> Self {
        Self(error.kind().as_str().to_owned())
    }
}

/// Matches on a local that is named like the function, which is not recursion.
#[idempotent(name = "charge", key = order, skip(charge), hold = Option::is_none, detach)]
async fn charge(order: Order, charge: Option<&'static str>) -> Result<Outcome<String>, Failure> {
    match charge {
        Some(receipt) => Ok(format!("{receipt} {}", attempt().number()).into()),
        None => Err(None),
    }
}

fn call(engine: &Engine, key: u32, policy: Policy) -> Call {
    let named: Named = engine.operation("job");
    named.policy(policy).key(&key).fingerprint(&())
}

#[tokio::test(start_paused = true)]
async fn a_held_error_is_settled_and_observed() {
    let builder = Engine::builder(MemoryStore::new()).store_bound(SECOND).log_keys(true).log_digest_secret("secret");
    let engine = builder.build().unwrap();
    let charge = |order, receipt| observe(with_engine(engine.clone(), charge(Order(order), receipt)));
    assert!(matches!(charge(1, None).await, (Err(None), Some(seen)) if !seen.is_recorded()));
    assert!(matches!(charge(1, None).await.0.unwrap_err().unwrap().kind(), ErrorKind::Uncertain));

    let Found { text, reply } = engine.unsettled("charge", Duration::ZERO).await.unwrap().remove(0);
    let InspectReply::Known(known @ Inspection { standing: Standing::Uncertain, .. }) = reply else {
        panic!("{reply:?}")
    };
    assert!(known.is_unsettled());
    let operation = Operation::from_text(&text).unwrap();
    let settle = || -> Settling<'_> { engine.settle(&operation, known.fence).retention(SECOND) };
    assert_eq!(settle().completed("settled").await.unwrap(), SettleReply::Settled);
    assert_eq!(settle().failed("late").await.unwrap(), SettleReply::Changed);
    assert_eq!(settle().run_again().await.unwrap(), SettleReply::Changed);

    for (order, expected, is_replayed) in [(1, "settled", true), (2, "paid 1", false)] {
        let (outcome, seen) = charge(order, Some("paid")).await;
        let (outcome, seen): (_, Seen) = (outcome.unwrap(), seen.unwrap());
        assert_eq!((outcome.as_str(), outcome.seen()), (expected, Some(&seen)));
        assert_eq!((seen.is_replayed(), seen.is_recorded(), seen.had_vanished()), (is_replayed, true, false));
        assert!(seen.attempt() == 1 && seen.fence() >= known.fence && seen.age() < 3600 * SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn detached_runs_outlive_their_callers() {
    let engine = Engine::in_memory();
    let call = |key| call(&engine, key, Policy::new());
    let slow = |_| async {
        sleep(2 * SECOND).await;
        Ok::<_, Failure>(1)
    };
    let recovering = call(3).recover(async || Ok(None));
    assert!(format!("{recovering:?}").starts_with("Recovering"));
    timeout(SECOND, call(1).run_detached(slow)).await.unwrap_err();
    timeout(SECOND, call(2).hold(Option::is_none).run_detached(slow)).await.unwrap_err();
    timeout(SECOND, recovering.run_detached(slow)).await.unwrap_err();
    sleep(2 * SECOND).await;
    for key in 1..=3 {
        assert_eq!(call(key).run(async |_| Ok::<_, Failure>(2)).await.unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn errors_are_classified_by_the_old_methods() {
    let engine = Engine::in_memory();
    let call = |key| call(&engine, key, Policy::new().lease(SECOND).release_retention(5 * SECOND));
    let decline = async |attempt: Attempt| Err::<(), _>(Declined(attempt.number().to_string()));
    for attempt in ["1", "2"] {
        assert_eq!(call(1).keep(|_| true).hold(|_| false).reject(|_| false).run(decline).await.unwrap_err().0, "1");
        let rejecting = call(2).fingerprint(attempt).reject(|_| true).keep(|_| false);
        assert_eq!(rejecting.run(decline).await.unwrap_err().0, attempt);
    }
    sleep(6 * SECOND).await;
    assert_eq!(call(2).run(decline).await.unwrap_err().0, "1", "the released record has expired");
}

#[tokio::test(start_paused = true)]
async fn loss_settings_apply_in_any_order() {
    use OnLoss::{Cancel, RunOn};
    const BASE: Policy = Policy::new().lease(SECOND).max_run(SECOND);
    assert_eq!(BASE.on_lost(RunOn).on_lost(Cancel), BASE);
    for (policy, steps) in
        [(BASE.on_doubt(Cancel).on_lost(RunOn), 0), (BASE.on_doubt(Cancel).on_lost(RunOn).on_doubt(RunOn), 2)]
    {
        let (engine, mut done) = (Engine::in_memory(), 0);
        let slow = call(&engine, 1, policy).run(async |_| {
            for _ in 0..2 {
                sleep(10 * SECOND).await;
                done += 1;
            }
            Ok::<_, Error>(())
        });
        let takeover = async {
            sleep(11 * SECOND).await;
            call(&engine, 1, policy).run(async |_| Ok::<_, Error>(())).await.unwrap();
        };
        assert_eq!(tokio::join!(slow, takeover).0.unwrap_err().kind(), ErrorKind::LeaseLost);
        assert_eq!(done, steps, "{policy:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn store_helpers_work() {
    let (store, intent) = (MemoryStore::new(), Intent::new());
    conformance::settle::all(&store).await;
    conformance::forget::all(&store).await;
    let claim = intent.claim();
    let Ok(ClaimReply::Acquired(grant)) = store.claim(&claim).await else { panic!("the key is new") };
    assert!(matches!(grant.origin, Origin::First) && !grant.origin.is_doubt() && Origin::Doubt.is_doubt());
    let record = intent.complete(&claim, grant, "1", false).settled();
    let replay = Replay::of(&record).unwrap();
    assert_eq!(State::settled(replay.ending, replay.kept), record.state);
    assert_eq!((record.state.claimed(), Settlement::RunAgain.state()), (None, None));
    let settle: Settle = intent.settle(grant.fence, Settlement::RunAgain);
    assert_eq!(idem_core::protocol::settle(None, &settle).reply, SettleReply::Absent);
}

#[test]
fn renamed_items_exist() {
    #[derive(serde::Deserialize)]
    struct ReadOnly(u32);

    assert_eq!(Codec::Json.decode::<ReadOnly>(&Codec::Json.encode_kept(&7, 9).unwrap()).unwrap().0, 7);
    assert_eq!(Policy::new().max_run(Duration::MAX).validate(), Err(ConfigError::MaxRunTooLong));
    assert!(Policy::new().release_retention(Duration::MAX).validate().is_err());
    let _ = (Error::value::<ReadOnly>, AlreadyInstalled, Loss::Doubtful, Standing::Abandoned, SettleReply::Live);
    let _ = (GivenUp::Held, ReleaseReply::Uncertain, RenewReply::Uncertain, RenewReply::Reasserted);
    let _ = [ConfigError::WaitTooLong, ConfigError::NothingToAsk, ConfigError::StoreBound];
    let _ = |builder: RedisStoreBuilder| builder.fast_claim(false).lanes(NonZeroUsize::MIN).build();
    use metrics::{KEEPER_LAG_SECONDS, LIVE_LANES, OLDEST_UNSETTLED_SECONDS, STORE_EPOCHS, UNCERTAIN, VANISHED};
    for name in [KEEPER_LAG_SECONDS, LIVE_LANES, OLDEST_UNSETTLED_SECONDS, STORE_EPOCHS, UNCERTAIN, VANISHED] {
        assert!(metrics::ALL.iter().any(|metric| metric.name == name), "{name}");
    }
}
