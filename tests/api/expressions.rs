//! Expressions in the attribute's options: what they are allowed to do, and how they derive keys from the arguments.
#![cfg(feature = "macros")]

use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use idem::{Engine, Error, IdempotencyKey, KeyWriter, Policy, idempotent, with_engine};

struct Order {
    id: u64,
    tenant: u64,
    cents: u64,
    policy: Policy,
    engine: Engine,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[idempotent(
    name = "orders.ship",
    engine = lock(order).engine,
    policy = lock(order).policy,
    key = lock(order).id,
    scope = lock(order).tenant,
    fingerprint = lock(order).cents
)]
async fn ship(order: &Mutex<Order>) -> Result<u64, Error> {
    Ok(lock(order).cents)
}

/// To compare a mutex, serde locks it.
#[idempotent(name = "orders.count", key = lock(order).len())]
async fn count(order: &Mutex<Vec<u64>>) -> Result<usize, Error> {
    Ok(lock(order).len())
}

#[test]
fn a_lock_guard_in_one_attribute_expression_is_dropped_before_the_next() {
    let (done, ends) = mpsc::channel();
    // A deadlock stops its thread for good.
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let engine = Engine::in_memory();
            let order = Order { id: 1, tenant: 2, cents: 3, policy: Policy::new(), engine: engine.clone() };
            assert_eq!(ship(&Mutex::new(order)).await.unwrap(), 3);
            assert_eq!(with_engine(engine, count(&Mutex::new(vec![7]))).await.unwrap(), 1);
        });
        done.send(()).unwrap();
    });
    ends.recv_timeout(Duration::from_secs(20)).expect("no deadlock, and no panic");
}

struct Tags(Vec<&'static str>);

impl IdempotencyKey for Tags {
    fn write_key(&self, key: &mut KeyWriter) {
        for tag in &self.0 {
            key.part(tag);
        }
    }
}

#[idempotent(name = "tags.merge", key = (from, into))]
async fn merge(from: Tags, into: Tags) -> Result<String, Error> {
    Ok(format!("{} into {}", from.0.join("+"), into.0.join("+")))
}

#[tokio::test]
async fn keys_of_several_parts_do_not_share_a_result() {
    with_engine(Engine::in_memory(), async {
        assert_eq!(merge(Tags(vec!["a", "b"]), Tags(vec!["c"])).await.unwrap(), "a+b into c");
        assert_eq!(merge(Tags(vec!["a"]), Tags(vec!["b", "c"])).await.unwrap(), "a into b+c");
    })
    .await;
}
