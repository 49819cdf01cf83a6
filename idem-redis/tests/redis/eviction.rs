//! A call that must not repeat does not start a new key on a server that evicts records, or may lose them in another
//! way.

mod components;
mod persistence;
mod startup;
mod topologies;
mod ttl_limits;

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use idem_core::protocol::{InspectReply, Status};
use idem_core::{Call, Engine, Error, ErrorKind, Identity, Key, OnCrash, OnOutage, Outcome, Policy};
use idem_redis::{RedisStore, RedisStoreBuilder};
use test_support::{Command, Monitor, RedisServer, relay};

use crate::callers::{MAX_WAIT, call, record_of};
use crate::servers::{has_record, patient, run, server};

/// The server's cure and the option, which a refusal names in this order.
const EVICTION: [&str; 2] = ["maxmemory-policy noeviction", "allow_eviction"];
const PERMISSION: [&str; 2] = ["+info", "allow_eviction"];

/// How many sections of `INFO` the store reads to check a server.
const SECTIONS: usize = 6;

fn evict(server: &RedisServer) {
    run(server, "CONFIG SET maxmemory-policy volatile-lru");
    run(server, "CONFIG SET maxmemory 100mb");
}

fn repair(server: &RedisServer) {
    run(server, "CONFIG SET maxmemory-policy noeviction");
}

fn evicting_server() -> RedisServer {
    let server = server();
    evict(&server);
    server
}

fn store(server: &RedisServer) -> RedisStore {
    RedisStore::from_url(&server.url()).unwrap()
}

fn allowing(server: &RedisServer) -> RedisStore {
    RedisStoreBuilder::from_url(&server.url()).unwrap().allow_eviction().build().unwrap()
}

/// Returns a call with the same record as [`call`].
fn with_policy(engine: &Engine, policy: Policy, key: &str) -> Call {
    engine.operation("topology").policy(policy).key(key).fingerprint(&())
}

fn payment(engine: &Engine, key: &str) -> Call {
    with_policy(engine, Policy::inherit().at_most_once(), key)
}

/// Returns whether the body of `call` ran.
async fn runs(call: Call) -> Result<bool, Error> {
    let outcome: Outcome<()> = call.run(async |_| Ok::<_, Error>(().into())).await?;
    Ok(!outcome.is_replayed())
}

async fn pay(engine: &Engine, key: &str) -> Result<bool, Error> {
    runs(payment(engine, key)).await
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert_refused_with(EVICTION, result);
}

#[track_caller]
fn assert_refused_with<T: std::fmt::Debug>([cure, option]: [&str; 2], result: Result<T, Error>) {
    let error = result.expect_err("the body must not run");
    assert!(matches!(error.kind(), ErrorKind::Store(_)) && error.is_retryable() && !error.may_have_run(), "{error:?}");
    let message = error.to_string();
    assert!(message.split_once(cure).is_some_and(|(_, rest)| rest.contains(option)), "{message}");
}

/// Lets the store's periodic check run.
pub(crate) async fn next_poll() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(31)).await;
    tokio::time::resume();
    tokio::time::sleep(Duration::from_millis(200)).await;
}

#[tokio::test]
async fn cache_pressure_repeats_no_charge() {
    let server = server();
    run(&server, "CONFIG SET maxmemory-policy allkeys-lru");
    run(&server, "CONFIG SET maxmemory 3mb");
    let engine = patient(store(&server));
    let charges = AtomicU32::new(0);
    for round in 0..2 {
        for invoice in 0..20 {
            let charge = async |_| Ok::<_, Error>(charges.fetch_add(1, SeqCst));
            payment(&engine, &invoice.to_string()).run(charge).await.ok();
        }
        for page in 0..300 {
            run(&server, &format!("SETRANGE page:{round}:{page} 50000 x"));
        }
    }
    assert!(!server.info("stats").contains("evicted_keys:0\r"));
    assert_eq!(charges.load(SeqCst), 0);
}

#[tokio::test]
async fn each_call_that_must_not_repeat_is_refused_and_others_run() {
    let server = evicting_server();
    let scripts_only = RedisStoreBuilder::from_url(&server.url()).unwrap().scripts_only().build().unwrap();
    for (engine, other) in [(patient(store(&server)), "a"), (patient(scripts_only), "b")] {
        let refusing = Policy::new().on_crash(OnCrash::Refuse);
        assert_refused(pay(&engine, "k").await);
        assert_refused(runs(with_policy(&engine, refusing, "k")).await);
        assert_refused(runs(with_policy(&engine, refusing.on_outage(OnOutage::RunUnprotected), "k")).await);
        let recovering =
            || with_policy(&engine, Policy::new(), "k").recover(async || Ok::<Option<()>, Error>(None)).at_once();
        assert_refused(recovering().run(async |_| Ok(())).await);
        assert_refused(recovering().after(Duration::from_secs(1)).run(async |_| Ok(())).await);
        assert!(!has_record(&server, "k"));
        assert_eq!(call(&engine, other).await, Ok(true));
    }
}

#[tokio::test]
async fn existing_records_are_served_and_continued() {
    let server = evicting_server();
    let before = patient(allowing(&server));
    let fail = async |call: Call| call.run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
    assert_eq!(pay(&before, "finished").await, Ok(true));
    fail(with_policy(&before, Policy::new(), "released")).await;
    fail(payment(&before, "unknown")).await;
    fail(payment(&before, "freed")).await;
    let identity = |key: &str| Identity::new("topology", None, &Key::of(key).unwrap());
    let inspect = async |key| match before.inspect(&identity(key)).await {
        Ok(InspectReply::Known(known)) => known,
        other => panic!("{other:?}"),
    };
    before.resolve(&identity("freed"), inspect("freed").await.fence).run_again().await.unwrap();
    let (started, has_started) = tokio::sync::oneshot::channel();
    let crash = payment(&before, "crashed").run(async |_| {
        started.send(()).unwrap();
        std::future::pending::<Result<(), Error>>().await
    });

    let engine = patient(store(&server));
    let conflict = async {
        has_started.await.unwrap();
        pay(&engine, "crashed").await
    };
    tokio::select! {
        _ = crash => unreachable!("its body never ends"),
        conflict = conflict => assert_eq!(conflict.unwrap_err().kind(), ErrorKind::InFlight),
    }
    // A lease is the first part of its record's TTL.
    run(&server, &format!("PEXPIRE {} 60000", record_of("crashed")));
    assert_eq!(inspect("crashed").await.status, Status::Crashed);

    assert_eq!(pay(&engine, "finished").await, Ok(false));
    assert_eq!(pay(&engine, "released").await, Ok(true));
    assert_eq!(pay(&engine, "freed").await, Ok(true));
    assert_eq!(pay(&engine, "unknown").await.unwrap_err().kind(), ErrorKind::UnknownOutcome);
    for key in ["unknown", "crashed"] {
        let recovering = payment(&engine, key).recover(async || Ok::<_, Error>(Some("found".to_owned()))).at_once();
        assert_eq!(recovering.run(async |_| Ok("charged".to_owned())).await.as_deref(), Ok("found"));
    }
}

#[tokio::test]
async fn a_record_without_an_attempt_counts_as_a_new_key() {
    let server = evicting_server();
    let before = patient(allowing(&server));
    payment(&before, "k").run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
    let identity = Identity::new("topology", None, &Key::of("k").unwrap());
    let Ok(InspectReply::Known(known)) = before.inspect(&identity).await else { panic!("no record") };
    before.resolve(&identity, known.fence).rejected().await.unwrap();
    assert!(has_record(&server, "k"));
    assert_refused(pay(&patient(store(&server)), "k").await);
}

#[tokio::test]
async fn one_command_both_finds_and_claims_a_record() {
    let server = evicting_server();
    let engine = patient(store(&server));
    assert_refused(pay(&engine, "loads the script").await);
    with_policy(&engine, Policy::new(), "k").run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
    let monitor = Monitor::start(&server).unwrap();
    let commands = payment(&engine, "k")
        .run(async |_| Ok::<Vec<_>, Error>(monitor.client_commands().unwrap().iter().map(Command::name).collect()));
    assert_eq!(commands.await.unwrap(), [&["INFO"; SECTIONS][..], &["EVALSHA"]].concat());
}

#[tokio::test]
async fn a_sound_server_gets_no_extra_command() {
    // An eviction policy has no effect without a limit.
    for setting in ["maxmemory 100mb", "maxmemory-policy allkeys-lru"] {
        let server = server();
        run(&server, &format!("CONFIG SET {setting}"));
        let engine = patient(store(&server));
        let completion = server.completion_command();
        assert_eq!(pay(&engine, "connects and loads the script").await, Ok(true));
        let monitor = Monitor::start(&server).unwrap();
        assert_eq!((pay(&engine, "k").await, pay(&engine, "k").await), (Ok(true), Ok(false)));
        let names: Vec<_> = monitor.take().unwrap().iter().map(Command::name).collect();
        assert_eq!(names, ["SET", completion, "SET"]);
    }
}

#[tokio::test]
async fn the_next_call_notices_a_repair() {
    for cure in ["maxmemory-policy noeviction", "maxmemory 0"] {
        let server = evicting_server();
        let engine = patient(store(&server));
        assert_refused(pay(&engine, "k").await);
        run(&server, &format!("CONFIG SET {cure}"));
        assert_eq!(pay(&engine, "k").await, Ok(true));
        let monitor = Monitor::start(&server).unwrap();
        assert_eq!(pay(&engine, "k").await, Ok(false));
        assert_eq!(monitor.take().unwrap().len(), 1);
    }
}

#[tokio::test]
async fn the_periodic_check_notices_a_new_eviction_policy() {
    let server = server();
    let engine = patient(store(&server));
    assert_eq!(pay(&engine, "before").await, Ok(true));
    evict(&server);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(31)).await;
    tokio::time::resume();
    let refusal = async {
        let mut order = 0;
        loop {
            order += 1;
            match pay(&engine, &order.to_string()).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                refusal => break refusal,
            }
        }
    };
    assert_refused(tokio::time::timeout(MAX_WAIT / 2, refusal).await.expect("a refusal"));
}

#[tokio::test]
async fn the_first_payment_of_an_idle_process_notices_a_new_eviction_policy() {
    for evicts in [true, false] {
        let server = server();
        let engine = patient(store(&server));
        assert_eq!(pay(&engine, "before").await, Ok(true));
        // The first poll follows a call. The later ones find the connection idle.
        for _ in 0..3 {
            next_poll().await;
        }
        if evicts {
            evict(&server);
            assert_refused(pay(&engine, "after").await);
        } else {
            assert_eq!(pay(&engine, "after").await, Ok(true));
            let monitor = Monitor::start(&server).unwrap();
            assert_eq!(pay(&engine, "after").await, Ok(false));
            assert_eq!(monitor.take().unwrap().len(), 1, "only the first call checks");
        }
    }
}

#[tokio::test]
async fn an_eviction_policy_is_refused_if_the_server_does_not_report_its_limit() {
    let server = server();
    let url = format!("redis://127.0.0.1:{}", relay(&server, &[("\nmaxmemory:", "\nsomething:")]));
    let builder = || RedisStoreBuilder::from_url(&url).unwrap();
    assert_eq!(pay(&patient(builder().build().unwrap()), "without a policy").await, Ok(true));
    run(&server, "CONFIG SET maxmemory-policy volatile-lru");
    assert_refused(pay(&patient(builder().build().unwrap()), "k").await);
    assert_eq!(pay(&patient(builder().allow_eviction().build().unwrap()), "k").await, Ok(true));
}

fn as_app(server: &RedisServer) -> RedisStoreBuilder {
    RedisStoreBuilder::from_url(&server.url().replace("//", "//app:password@")).unwrap()
}

#[tokio::test]
async fn a_user_who_may_not_read_the_eviction_policy_is_refused() {
    let server = evicting_server();
    run(&server, "ACL SETUSER app on >password ~* +@all -@dangerous");
    let message = topologies::ready_for_payments(as_app(&server).build().unwrap()).await.unwrap_err();
    assert!(message.contains("+info"), "{message}");
    assert_refused_with(PERMISSION, pay(&patient(as_app(&server).allow_data_loss().build().unwrap()), "k").await);
    assert_eq!(pay(&patient(as_app(&server).allow_eviction().build().unwrap()), "paid").await, Ok(true));

    let engine = patient(as_app(&server).build().unwrap());
    engine.ready().await.unwrap();
    let preflight = engine.preflight().await.unwrap();
    assert!(preflight.reason(idem::preflight::Fault::FullMemory).contains("+info"), "{preflight:?}");
    assert_eq!((call(&engine, "other").await, pay(&engine, "paid").await), (Ok(true), Ok(false)));
    assert_refused_with(PERMISSION, pay(&engine, "k").await);
    run(&server, "ACL SETUSER app +info");
    assert_refused(pay(&engine, "k").await);
    run(&server, "ACL SETUSER app -info");
    assert_refused_with(PERMISSION, pay(&engine, "k").await);
    run(&server, "ACL SETUSER app +info");
    repair(&server);
    assert_eq!(pay(&engine, "k").await, Ok(true));
}

#[tokio::test]
async fn the_permission_reveals_a_missing_aof_to_an_open_connection() {
    let server = persistence::volatile_server();
    run(&server, "ACL SETUSER app on >password ~* +@all -info");
    let engine = patient(as_app(&server).build().unwrap());
    assert_refused_with(PERMISSION, pay(&engine, "k").await);
    run(&server, "ACL SETUSER app +info");
    assert_refused_with(persistence::PERSISTENCE, pay(&engine, "k").await);
}

#[tokio::test]
async fn only_the_section_with_the_eviction_policy_must_be_permitted() {
    let server = server();
    let pay_with = async |rules: &str| {
        run(&server, &format!("ACL SETUSER app reset on >password ~* +@all -info {rules}"));
        pay(&patient(as_app(&server).build().unwrap()), "k").await
    };
    assert_refused_with(PERMISSION, pay_with("+info|server +info|replication +info|stats +info|persistence").await);
    evict(&server);
    assert_refused(pay_with("+info|memory").await);
    repair(&server);
    assert_eq!(pay_with("+info|memory").await, Ok(true));
}

#[tokio::test]
async fn a_server_that_lacks_info_is_accepted() {
    let hiding = RedisServer::builder().without_aof().args(["--rename-command", "INFO", "HIDDEN"]).start().unwrap();
    evict(&hiding);
    assert_eq!(pay(&patient(store(&hiding)), "k").await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_refusals_neither_fails_duplicates_nor_runs_anything_unprotected() {
    let server = evicting_server();
    assert_eq!(pay(&patient(allowing(&server)), "paid").await, Ok(true));
    let engine = patient(store(&server));
    let fails_open = Policy::new().on_crash(OnCrash::Refuse).on_outage(OnOutage::RunUnprotected);
    let new = join_all((0..2000).map(|order| runs(with_policy(&engine, fails_open, &order.to_string()))));
    let duplicates = join_all((0..100).map(|_| runs(with_policy(&engine, fails_open, "paid"))));
    let (new, duplicates) = tokio::join!(new, duplicates);
    new.into_iter().for_each(assert_refused);
    assert!(duplicates.iter().all(|ran| *ran == Ok(false)), "{duplicates:?}");
}
