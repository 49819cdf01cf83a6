//! Dragonfly and Garnet, which cannot store a TTL of fifty years. A relay imitates their `INFO` and their limits.

use idem_core::Errors;
use idem_core::protocol::{AmendReply, Expected};
use test_support::Rewrites;

use super::topologies::ready_for_payments;
use super::*;

/// The TTL of a payment's claim and of an unknown outcome, in milliseconds.
const LONG_TTL: &str = "1577404800000";
const DRAGONFLY: Rewrites = &[("process_supervised:no", "dragonfly_version:df1"), (LONG_TTL, "1000000000000")];
const OLD_GARNET: Rewrites = &[("process_supervised:no", "garnet_version:2.1.10"), (LONG_TTL, "out-of-range!")];
const NEW_GARNET: Rewrites = &[("process_supervised:no", "garnet_version:2.2.10")];

/// The cure and its cost, which a refusal names in this order.
const CURE: [&str; 2] = ["expire_unresolved", "can then run again"];
const EXPIRING: Policy = Policy::new().at_most_once().expire_unresolved();

/// Returns a store with every option that lifts another refusal.
fn imitating(server: &RedisServer, product: Rewrites) -> RedisStore {
    let builder = RedisStoreBuilder::from_url(&format!("redis://127.0.0.1:{}", relay(server, product))).unwrap();
    builder.allow_data_loss().allow_eviction().build().unwrap()
}

async fn fail(call: Call) {
    call.run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
}

#[tokio::test]
async fn a_running_call_is_never_recovered_because_its_ttl_was_shortened() {
    let server = server();
    let engine = patient(imitating(&server, DRAGONFLY));
    for (policy, expected) in [(Policy::new(), 0), (Policy::new().expire_unresolved(), 1)] {
        let charges = AtomicU32::new(0);
        let recovering =
            || with_policy(&engine, policy, "k").recover(async || Ok::<Option<u32>, Error>(None)).at_once();
        let with_duplicate = async |_| {
            recovering().run(async |_| Ok(charges.fetch_add(1, SeqCst))).await.ok();
            Ok(charges.fetch_add(1, SeqCst))
        };
        recovering().run(with_duplicate).await.ok();
        assert_eq!(charges.load(SeqCst), expected);
    }
}

#[tokio::test]
async fn only_a_claim_that_needs_a_longer_ttl_is_refused() {
    for (product, days) in [(DRAGONFLY, 3106), (OLD_GARNET, 24)] {
        let server = server();
        let engine = patient(imitating(&server, product));
        assert_refused_with(CURE, pay(&engine, "k").await);
        let retaining = |days: u64| Policy::new().retention(Duration::from_hours(24 * days));
        let too_long = retaining(days + 1).on_outage(OnOutage::RunUnprotected);
        assert_refused_with(CURE, runs(with_policy(&engine, too_long, "k")).await);
        assert!(!has_record(&server, "k"));
        assert_eq!(runs(with_policy(&engine, retaining(days), "plain")).await, Ok(true));
        assert_eq!(runs(with_policy(&engine, EXPIRING, "k")).await, Ok(true));
    }
    assert_eq!(pay(&patient(imitating(&server(), NEW_GARNET)), "k").await, Ok(true));
}

#[tokio::test]
async fn existing_records_are_served_but_not_continued() {
    for product in [DRAGONFLY, OLD_GARNET] {
        let server = server();
        let engine = patient(imitating(&server, product));
        let running = with_policy(&engine, EXPIRING, "finished").run(async |_| {
            assert_eq!(pay(&engine, "finished").await.unwrap_err().kind().as_str(), "conflict");
            Ok::<_, Error>(())
        });
        running.await.unwrap();
        assert_eq!(pay(&engine, "finished").await, Ok(false));
        let other_arguments = engine.operation("topology").policy(Policy::new().at_most_once()).key("finished");
        assert_eq!(runs(other_arguments.fingerprint(&1)).await.unwrap_err().kind(), ErrorKind::Mismatch);
        fail(with_policy(&engine, EXPIRING, "unknown")).await;
        assert_eq!(pay(&engine, "unknown").await.unwrap_err().kind().as_str(), "unknown_outcome");
        fail(with_policy(&engine, Policy::new(), "released")).await;
        assert_refused_with(CURE, pay(&engine, "released").await);
    }
}

#[tokio::test]
async fn an_unknown_outcome_of_another_call_blocks_its_key_for_the_longest_ttl() {
    for (product, days) in [(DRAGONFLY, 3106), (OLD_GARNET, 24)] {
        let server = server();
        let engine = patient(imitating(&server, product));
        let unsure = with_policy(&engine, Policy::new(), "k").errors(Errors::new().unknown(|_| true));
        unsure.run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
        assert_eq!(call(&engine, "k").await.unwrap_err().kind().as_str(), "unknown_outcome");
        assert_eq!(server.command(&["TTL", &record_of("k")]).unwrap().int().unwrap() / 86_400, days);
    }
}

#[tokio::test]
async fn an_operators_block_is_refused_only_if_the_server_would_reject_it() {
    let server = server();
    let identity = Identity::new("topology", None, &Key::of("k").unwrap());
    let block = async |product| patient(imitating(&server, product)).amend(&identity, Expected::Absent).unknown().await;
    let message = format!("{:#}", anyhow::Error::from(block(OLD_GARNET).await.unwrap_err()));
    assert!(message.contains(CURE[0]), "{message}");
    assert!(matches!(block(DRAGONFLY).await, Ok(AmendReply::Amended(_))));
}

#[tokio::test]
async fn startup_checks_fail_only_for_a_policy_that_would_be_refused() {
    let server = server();
    assert!(ready_for_payments(imitating(&server, DRAGONFLY)).await.unwrap_err().contains(CURE[0]));
    let engine = patient(imitating(&server, OLD_GARNET));
    engine.ready().await.unwrap();
    assert!(engine.preflight().await.unwrap().refusal.unwrap().contains(CURE[0]));
    assert_eq!(engine.preflight_for(EXPIRING).await.unwrap().refusal, None);
    engine.preflight_for(Policy::new().retention(Duration::from_hours(24 * 30))).await.unwrap_err();
}
