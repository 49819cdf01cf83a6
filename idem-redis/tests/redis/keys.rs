//! Invalid keys, key collisions and isolation between tenants.

use idem::{Error, ErrorKind, IdempotencyKey, idempotent};
use test_support::Monitor;

use crate::support::{Runs, engine, keys, kind, server};

#[tokio::test]
async fn a_missing_or_blank_key_fails_before_any_command_is_sent() {
    let server = server();
    let engine = engine(&server);
    let runs = Runs::default();
    let monitor = Monitor::start(&server).expect("a monitor");
    let assert_invalid = async |key: &dyn IdempotencyKey, scope: &dyn IdempotencyKey| {
        let call = engine.operation("pay").key(key).scope(scope).fingerprint(&());
        assert_eq!(kind(call.run(async |_| Ok::<_, Error>(runs.add())).await), ErrorKind::InvalidKey);
    };
    for blank in ["", " ", "\n", "\0", "\t \u{a0}"] {
        assert_invalid(&blank, &"tenant").await;
        assert_invalid(&Some(blank), &"tenant").await;
        assert_invalid(&"key", &blank).await;
    }
    for _ in 0..3 {
        assert_invalid(&None::<String>, &"tenant").await;
        assert_invalid(&("a", None::<u64>), &"tenant").await;
    }
    assert_eq!(monitor.client_commands().expect("the monitor").len(), 0);
    assert_eq!((runs.count(), keys(&server)), (0, 0));

    let some = engine.operation("pay").key(&Some("None")).fingerprint(&());
    some.run(async |_| Ok::<_, Error>(runs.add())).await.unwrap();
    assert_eq!((runs.count(), keys(&server)), (1, 1));
}

/// End to end. `idem-core` tests the text form itself.
#[tokio::test]
async fn names_and_key_parts_with_the_same_joined_text_do_not_collide() {
    let server = server();
    let engine = engine(&server);
    let runs = Runs::default();
    let run = async |name: &'static str, key: (&str, &str)| {
        let call = engine.operation(name).key(&key).fingerprint(&());
        call.run(async |_| Ok::<_, Error>(runs.add())).await.unwrap()
    };
    assert_eq!(run("h", ("x:y", "z")).await, 1);
    assert_eq!(run("h:x", ("y", "z")).await, 2);
    assert_eq!(run("h", ("x", "y:z")).await, 3);
    let long = "x".repeat(1 << 20);
    assert_eq!(run("h", (&long, "1")).await, 4);
    assert_eq!(run("h", (&long, "2")).await, 5);
    assert_eq!(run("h", (&long, "1")).await, 4);
    assert_eq!(runs.count(), 5);
}

mod before_a_deploy {
    use super::*;

    #[idempotent(name = "charge.v1", key = id)]
    pub(super) async fn charge(id: &str) -> Result<String, Error> {
        Ok(format!("before: {id}"))
    }
}

mod after_a_deploy {
    use super::*;

    #[idempotent(name = "charge.v1", key = number)]
    pub(super) async fn charge_moved_and_renamed(number: &str) -> Result<String, Error> {
        Ok(format!("after: {number}"))
    }
}

/// Uses two engines on one store. `tests/api/names.rs` covers names within one engine.
#[tokio::test]
async fn a_named_function_finds_its_records_after_it_was_moved_and_renamed() {
    let server = server();
    let before = idem::with_engine(engine(&server), before_a_deploy::charge("order-1")).await.unwrap();
    assert_eq!(before, "before: order-1");
    let after = idem::with_engine(engine(&server), after_a_deploy::charge_moved_and_renamed("order-1")).await.unwrap();
    assert_eq!(after, before, "replayed");
}

#[tokio::test]
async fn a_tenant_never_receives_another_tenants_result() {
    let server = server();
    let engine = engine(&server);
    let runs = Runs::default();
    let call = async |tenant: &str| {
        let call = engine.operation("report").key("monthly").scope(tenant).fingerprint(&());
        let value = call.run(async |_| {
            runs.add();
            Ok::<_, Error>(tenant.to_owned())
        });
        value.await.unwrap()
    };
    for tenant in ["one", "two", "one", "two"] {
        assert_eq!(call(tenant).await, tenant);
    }
    assert_eq!(runs.count(), 2);
}
