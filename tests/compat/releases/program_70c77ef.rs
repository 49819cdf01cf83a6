//! A program written for 70c77ef. It names every public path and implements the traits that users can implement.

#![allow(unused_imports, reason = "importing a released path is the check")]

use std::time::Duration;

use compat::states::Failure;
use idem::call::{
    AlreadyInstalled, Argument, Call, CarriesIdem, DecodeError, DecodeReason, EncodeError, Errors, FieldsWriter,
    Fingerprint, FingerprintBuilder, FingerprintError, InvalidKey, Judged, Keepable, Key, Operation, Recovering, Reply,
    Resolving,
};
use idem::http::{Body, Idempotency, IdempotencyLayer, KeptResponse, KeyHeader, Problem, Replayed, Verdict};
use idem::metrics::{self, Metric, MetricKind, describe_metrics};
use idem::postgres::{PostgresStore, SCHEMA};
use idem::redis::{BuildError, RedisCause, RedisStoreBuilder};
use idem::store::conformance::{self, Intent};
use idem::store::protocol::{
    self, Claim, ClaimReply, Complete, CompleteReply, Cursor, Found, GivenUp, Grant, InspectReply, Inspection, List,
    OnCrash as _, Page, Release, ReleaseReply, Renew, RenewReply, Replay, Resolution, Resolve, ResolveReply, Status,
    Step, Stored, UNKNOWN_TTL, Write, claim, complete, inspect, recognise, release, release_without_memory, renew,
    resolve,
};
use idem::store::record::{
    Corrupt, Ending, Fence as _, Kept, Origin, Owner, Record, State, Token, TraceContext, attempt_text,
};
use idem::store::{Cause, NotReady, RecordStore, Store, StoreError, StoreErrorKind, Transaction};
use idem::{
    Attempt, CachedStore, Codec, ConfigError, Engine, EngineBuilder, Error, ErrorKind, Fence, IdempotencyKey, Identity,
    KeyWriter, Loss, MemoryStore, OnConflict, OnCrash, OnOutage, OnUnrecorded, Outcome, Policy, RedisStore, Sampler,
    idempotent, install, test_engine, with_engine,
};

/// Names associated functions, constants and variants.
macro_rules! items {
    ($($type:ty: $($item:ident)*;)*) => { const _: fn() = || { $($(let _ = <$type>::$item;)*)* }; };
}

items! {
    Attempt: current try_current identity number is_protected fence is_takeover remaining downstream_key lost loss;
    BuildError: Prefix Url Tls;
    CachedStore<MemoryStore>: new;
    Claim: first_record;
    ClaimReply: Acquired Replay Mismatch Stale Exhausted Corrupt of_finished;
    Codec: Json MessagePack Bytes letter from_letter;
    CompleteReply: Completed Already Restored Absent Lost Corrupt;
    ConfigError: Lease Retention MaxRun Wait NoRecover Transaction StoreTimeout;
    Corrupt: Unreadable UnknownVersion UnknownScheme UnknownCodec ForeignType NoExpiry FenceLimit;
    DecodeError: type_name reason;
    DecodeReason: Truncated Malformed OtherType ErrorKept;
    EncodeError: NonFiniteFloat SomeOfNull KeyNotText Serialize Unreadable;
    Engine: in_memory ready shutdown policy inspect resolve forget forget_running sample;
    EngineBuilder: policy codec store_timeout readable_keys build;
    Error: kind operation identity retry_after fence is_retryable may_have_run status find;
    ErrorKind: InFlight Mismatch InvalidKey UnknownOutcome Exhausted LeaseLost Store ShutDown Unrecorded ResultNotKept
        Undecodable Corrupt NoEngine Config as_str status is_retryable may_have_run;
    Errors<u8>: new unknown keep reject;
    Fence: new get to_text;
    Fingerprint: from_bytes as_bytes;
    FingerprintBuilder: new finish;
    FingerprintError: type_name;
    GivenUp: Released Unknown Rejected;
    Grant: of;
    IdempotencyLayer: shared required header max_request policy verdict;
    Identity: MAX_TEXT from_text prefix_of name text;
    InspectReply: Known Absent Corrupt;
    Inspection: age is_unresolved;
    Intent: LEASE new of with_other_arguments claim claim_from claim_on_crash renew release resolve;
    InvalidKey: Missing Blank;
    Kept: nothing;
    Key: as_str;
    KeyWriter: missing;
    List: first;
    Loss: Expired Lost;
    Metric: buckets;
    MetricKind: Counter Gauge Histogram;
    OnConflict: Refuse Wait;
    OnCrash: Rerun Refuse Recover;
    OnOutage: Refuse RunUnprotected;
    OnUnrecorded: Return Fail;
    Operation: engine policy;
    Origin: Fresh AfterRejection Takeover AfterTakeover Recovering follows_takeover;
    Outcome<u8>: into_inner is_replayed is_recorded attempt fence age;
    Policy: MIN_LEASE MAX_DURATION new lease retention max_result max_run cancel_on never_cancel on_crash on_conflict
        on_outage on_unrecorded max_attempts run_without_key valid;
    PostgresStore: new;
    Problem: response;
    Record: to_bytes from_bytes;
    RedisCause: Refused Connection Closed Client UndeclaredReply NoPrimary;
    RedisStore: new from_url builder;
    RedisStoreBuilder: from_url scripts_only build;
    Release: unused;
    ReleaseReply: Released Unknown Unchanged Corrupt;
    Renew: of;
    RenewReply: Renewed Restored Unknown Absent Lost Corrupt;
    Resolution: Finished RunAgain Forget ForgetRunning;
    ResolveReply: Resolved Running Changed Absent Corrupt;
    Resolving<'_>: retention run_again;
    State: InFlight Released Unknown Completed Failed finished owner kept;
    Status: Crashed Released Unknown Completed Failed as_str;
    StoreError: Unavailable Ambiguous Corrupt kind;
    StoreErrorKind: Unavailable Ambiguous as_str;
    Token: random to_text;
}

/// Uses patterns that must stay irrefutable, which pins field names and keeps exhaustive types exhaustive.
macro_rules! patterns {
    ($($pattern:pat,)*) => { #[allow(unused_parens, unused_variables)] const _: fn() = || { $(let _ = |($pattern)| ();)* }; };
}

patterns! {
    Claim { identity, fingerprint, token, proposed, lease, ttl, on_crash, max_attempts, .. },
    Complete { identity, record, ending, kept, retention, restore, .. },
    Cursor(0..=u128::MAX),
    Ending::Completed | Ending::Failed,
    Found { identity, reply },
    Grant { fence, attempt, origin, .. },
    Inspection { status, fence, attempt, expires_in, .. },
    Intent { identity, fingerprint, .. },
    Kept { codec, payload, trace },
    (KeyHeader(key), Replayed(replayed), AlreadyInstalled),
    List { name, from, .. },
    Metric { name, kind, labels, help, .. },
    Owner { token, floor, origin },
    Page { found, next },
    Record { fingerprint, fence, attempt, state },
    Release { identity, token, fence, given_up, ttl, .. },
    Renew { identity, record, ttl, restore, .. },
    Replay { fence, attempt, ending, kept, .. },
    Resolve { identity, fence, resolution, ttl, .. },
    Step { reply: (), write: Write::Nothing | Write::Put { record: _, life: _ } | Write::Extend { life: _ } | Write::Delete },
    Stored { record, left },
    TraceContext { trace_id, span_id, flags },
    Verdict::Keep | Verdict::Release | Verdict::Reject | Verdict::Unknown,
}

/// The generic items that the fixtures' calls do not use.
const _: fn(&Engine, Error, Fence, Duration) = |engine, error, fence, left| {
    use conformance::{
        claim::all as _, complete::all as _, inspect::all as _, release::all as _, renew::all as _, resolve::all as _,
    };
    let _ = (Codec::encode::<str>, Codec::decode::<u8>, Codec::replayed::<u8>, Error::value::<u8>);
    let _ = (Fingerprint::of::<str>, Call::scope::<str>, Operation::scope::<str>, Kept::new(Codec::Json, "1"));
    let _ = (Resolving::completed::<KeptResponse>, Resolving::failed::<u8>, EncodeError::TooLarge { max: 1 });
    let _ = (ClaimReply::InFlight { left }, ClaimReply::Unknown { fence }, Status::InFlight { left });
    let _ = Key::of("k").map(|key| Identity::new("name", None, &key));
    let _ = Engine::builder(MemoryStore::new()).migrate(|_: &str, _: Codec, payload| Some(payload.to_vec()));
    let _ =
        (RedisStore::from_sentinels([""], ""), RedisStoreBuilder::from_sentinels([""], "").map(|it| it.prefix("p")));
    let _ = IdempotencyLayer::shared(engine).name("name").methods([axum::http::Method::PUT]);
    let _: axum::http::Response<Body> = KeptResponse::from(axum::http::Response::new("body")).into();
    let _: [tonic::Status; 3] = [Problem::from(error.kind()), Problem::from(&error), error.into()].map(Into::into);
};

/// Names that two glob imports both provide must not become ambiguous.
mod globs {
    use idem::call::*;
    use idem::store::protocol::*;
    use idem::store::*;
    use idem::*;

    const _: fn(Call, Key, Claim, Inspection, OnCrash, StoreErrorKind) = |_, _, _, _, _, _| ();
}

#[derive(Debug, Default)]
struct Table(MemoryStore);

impl RecordStore for Table {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        self.0.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.0.page(request).await
    }
}

#[derive(Debug, Default)]
struct Wrapper(Table);

macro_rules! forward {
    ($($verb:ident: $request:ty => $reply:ty;)*) => {$(
        async fn $verb(&self, request: &$request) -> Result<$reply, StoreError> {
            self.0.$verb(request).await
        }
    )*};
}

impl Store for Wrapper {
    fn set_timeout(&mut self, timeout: Duration) {
        self.0.set_timeout(timeout);
    }

    async fn ready(&self) -> Result<(), Cause> {
        self.0.ready().await
    }

    forward! {
        claim: Claim => ClaimReply;
        renew: Renew => RenewReply;
        complete: Complete => CompleteReply;
        release: Release => ReleaseReply;
        resolve: Resolve => ResolveReply;
        inspect: Identity => InspectReply;
        list: List => Page;
    }
}

struct Tx(Option<Record>);

impl Transaction<Self> for Tx {
    async fn claim(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        Ok(claim(self.0.as_ref().map(|record| Stored { record, left: Some(1) }), request).reply)
    }

    async fn complete(&mut self, request: &Complete) -> Result<CompleteReply, StoreError> {
        self.0 = Some(request.finished());
        Ok(CompleteReply::Completed)
    }
}

struct Cart(Vec<u8>);

impl IdempotencyKey for Cart {
    fn write_key(&self, key: &mut KeyWriter) {
        key.nested(&self.0);
    }

    fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
        rest.nested(&self.0).arg(&1).fields(|fields| fields.field("items", &self.0.len()))
    }
}

fn never(_: &Failure) -> bool {
    false
}

#[idempotent(
    name = "pay", key = cart, scope = tenant, skip(value), policy = Policy::new(), retention = "1h", lease = "3s",
    unknown = never, keep = never, reject = never, recover = async { Ok(None) },
    detach, crate = idem,
)]
async fn pay(tenant: u8, cart: Cart, value: u32) -> Result<u32, Failure> {
    Ok(value)
}

#[idempotent(key = order, skip_all, engine = engine, tx = tx)]
async fn book(engine: &Engine, tx: &mut Tx, order: u8, value: u32) -> Result<u32, Error> {
    assert!(tx.0.is_none());
    Ok(value)
}

#[tokio::test(start_paused = true)]
async fn implementations_of_the_public_traits_work() {
    test_engine!();
    conformance::all(&Wrapper::default()).await;
    let (engine, mut tx) = (Engine::new(Wrapper::default()), Tx(None));
    engine.ready().await.unwrap();
    for value in [1, 2] {
        assert_eq!(with_engine(engine.clone(), pay(1, Cart(vec![1]), value)).await.unwrap(), 1);
        assert_eq!(book(&engine, &mut tx, 1, value).await, Ok(1));
    }
}

#[test]
fn metrics_keep_their_names_and_labels() {
    for (constant, name, labels) in [
        (metrics::CALLS, "idem_calls_total", "operation outcome"),
        (metrics::DUPLICATES_SUPPRESSED, "idem_duplicates_suppressed_total", "operation"),
        (metrics::LATE_DUPLICATES, "idem_late_duplicates_total", "operation"),
        (metrics::CONFLICTS, "idem_conflicts_total", "operation"),
        (metrics::MISMATCHES, "idem_mismatches_total", "operation"),
        (metrics::RETRIES, "idem_retries_total", "operation"),
        (metrics::TAKEOVERS, "idem_takeovers_total", "operation"),
        (metrics::LEASES_LOST, "idem_leases_lost_total", "operation"),
        (metrics::LOST_RECORDS, "idem_lost_records_total", "operation"),
        (metrics::UNKNOWN_OUTCOMES, "idem_unknown_outcomes_total", "operation"),
        (metrics::EXHAUSTED, "idem_exhausted_total", "operation"),
        (metrics::UNRECORDED, "idem_unrecorded_total", "operation"),
        (metrics::UNPROTECTED, "idem_unprotected_total", "operation"),
        (metrics::UNDECODABLE, "idem_undecodable_total", "operation"),
        (metrics::STORE_ERRORS, "idem_store_errors_total", "operation op kind"),
        (metrics::STORE_INCIDENTS, "idem_store_incidents_total", "reason"),
        (metrics::STORE_SECONDS, "idem_store_seconds", "op"),
        (metrics::BODY_SECONDS, "idem_body_seconds", "operation"),
        (metrics::WAIT_SECONDS, "idem_wait_seconds", "operation"),
        (metrics::DUPLICATE_AGE_SECONDS, "idem_duplicate_age_seconds", "operation"),
        (metrics::LEASE_LEFT_SECONDS, "idem_lease_left_seconds", "operation"),
        (metrics::RESULT_BYTES, "idem_result_bytes", "operation"),
        (metrics::RENEWER_LAG_SECONDS, "idem_renewer_lag_seconds", ""),
        (metrics::IN_FLIGHT, "idem_in_flight", "operation"),
        (metrics::COUNTED_SINCE_SECONDS, "idem_counted_since_seconds", "operation"),
        (metrics::CONNECTIONS, "idem_connections", ""),
        (metrics::RECORDS, "idem_records", "operation status"),
        (metrics::OLDEST_UNRESOLVED_SECONDS, "idem_oldest_unresolved_seconds", "operation"),
        (metrics::OLDEST_IN_FLIGHT_SECONDS, "idem_oldest_in_flight_seconds", "operation"),
        (metrics::MOST_ATTEMPTS, "idem_most_attempts", "operation"),
    ] {
        let metric = metrics::ALL.iter().find(|metric| metric.name == name).expect(name);
        assert_eq!((constant, metric.labels.join(" ").as_str()), (name, labels));
    }
}
