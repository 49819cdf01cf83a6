//! The same key with different arguments, in every state of the record.

use std::sync::Arc;
use std::time::Duration;

use idem::{Engine, Error, ErrorKind, idempotent, with_engine};
use serde::{Serialize, Serializer};
use tokio::sync::Barrier;

use crate::fault_support::end_lease;
use crate::lease_support::drop_in_body;
use crate::support::{engine, kind, server};

async fn call(engine: &Engine, key: &str, payload: u32, busy: Duration) -> Result<u32, Error> {
    let operation = engine.operation("pay").key(key).fingerprint(&payload);
    operation
        .run(async |_| {
            tokio::time::sleep(busy).await;
            Ok(payload)
        })
        .await
}

/// A call with different arguments must not get a retryable error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_racing_payloads_one_runs_and_the_other_mismatches() {
    let server = server();
    let engines = [engine(&server), engine(&server)];
    for round in 0..100 {
        let barrier = Arc::new(Barrier::new(2));
        let racer = |payload: u32| {
            let engine = engines[payload as usize].clone();
            let barrier = Arc::clone(&barrier);
            tokio::spawn(async move {
                barrier.wait().await;
                call(&engine, &format!("race {round}"), payload, Duration::from_millis(5)).await
            })
        };
        let (a, b) = tokio::join!(racer(0), racer(1));
        let a = a.expect("no panic");
        let b = b.expect("no panic");
        let loser = if a.is_ok() { b } else { a };
        assert_eq!(kind(loser), ErrorKind::Mismatch);
    }
}

/// The fingerprint survives every state.
#[tokio::test]
async fn the_fingerprint_is_compared_in_every_state() {
    let server = server();
    let engine = engine(&server);

    let first = engine.operation("pay").key("a").fingerprint(&1_u32).run(async |_| {
        assert_eq!(kind(call(&engine, "a", 1, Duration::ZERO).await), ErrorKind::InFlight);
        assert_eq!(kind(call(&engine, "a", 2, Duration::ZERO).await), ErrorKind::Mismatch);
        Ok::<u32, Error>(1)
    });
    assert_eq!(first.await.unwrap(), 1);
    assert_eq!(kind(call(&engine, "a", 2, Duration::ZERO).await), ErrorKind::Mismatch);
    assert_eq!(call(&engine, "a", 1, Duration::ZERO).await.unwrap(), 1);

    let failing = engine.operation("pay").key("b").fingerprint(&1_u32);
    let failed: Result<u32, Box<dyn std::error::Error>> = failing.run(async |_| Err("declined".into())).await;
    assert_eq!(failed.unwrap_err().to_string(), "declined");
    assert_eq!(kind(call(&engine, "b", 2, Duration::ZERO).await), ErrorKind::Mismatch);
    assert_eq!(call(&engine, "b", 1, Duration::ZERO).await.unwrap(), 1);

    drop_in_body(engine.operation("pay").key("c").fingerprint(&1_u32)).await;
    end_lease(&server, "idem:{pay::c}");
    assert_eq!(kind(call(&engine, "c", 2, Duration::ZERO).await), ErrorKind::Mismatch);
    assert_eq!(call(&engine, "c", 1, Duration::ZERO).await.unwrap(), 1);
}

mod before_a_deploy {
    use super::{Error, idempotent};

    #[idempotent(name = "pay.noted", key = id)]
    pub(super) async fn pay(id: &str, cents: u64) -> Result<String, Error> {
        Ok(format!("{id}: {cents}"))
    }
}

mod after_a_deploy {
    use super::{Error, idempotent};

    #[idempotent(name = "pay.noted", key = id)]
    pub(super) async fn pay(id: &str, cents: u64, note: Option<&str>, tip: Option<u64>) -> Result<String, Error> {
        Ok(format!("{id}: {cents} {note:?} {tip:?}"))
    }
}

#[tokio::test]
async fn optional_arguments_that_a_deploy_adds_cause_no_mismatch_while_none() {
    let server = server();
    let first = with_engine(engine(&server), before_a_deploy::pay("a", 5)).await.expect("it runs");
    let after = engine(&server);
    let duplicate = with_engine(after.clone(), after_a_deploy::pay("a", 5, None, None)).await;
    assert_eq!(duplicate.expect("replayed"), first);
    assert_eq!(kind(with_engine(after.clone(), after_a_deploy::pay("a", 5, None, Some(1))).await), ErrorKind::Mismatch);
    assert_eq!(kind(with_engine(after, after_a_deploy::pay("a", 6, None, None)).await), ErrorKind::Mismatch);
}

/// A `PATCH` body, which distinguishes "set to null" from "unchanged" as `serde_with::rust::double_option` does.
#[derive(Serialize)]
#[expect(clippy::option_option, reason = "the usual idiom")]
struct Patch {
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "null_or_value")]
    nickname: Option<Option<&'static str>>,
}

#[expect(clippy::option_option, clippy::ref_option, reason = "the usual idiom, in the signature that serde requires")]
fn null_or_value<S: Serializer>(value: &Option<Option<&'static str>>, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(Some(value)) => serializer.serialize_some(value),
        Some(None) => serializer.serialize_none(),
        None => serializer.serialize_unit(),
    }
}

#[idempotent(name = "users.patch", key = request, fingerprint = serde_json::json!(patch))]
async fn patch_user(request: &str, patch: &Patch) -> Result<(), Error> {
    let _ = (request, patch);
    Ok(())
}

#[tokio::test]
async fn a_null_field_and_an_absent_one_mismatch_when_compared_as_json() {
    let call = async |nickname| patch_user("request-1", &Patch { nickname }).await;
    with_engine(Engine::in_memory(), async {
        call(None).await.expect("it runs");
        call(None).await.expect("replayed");
        assert_eq!(kind(call(Some(None)).await), ErrorKind::Mismatch);
        assert_eq!(kind(call(Some(Some("Bo"))).await), ErrorKind::Mismatch);
    })
    .await;
}
