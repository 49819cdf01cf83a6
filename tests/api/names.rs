//! A name identifies one operation per engine, and defaults to the path of its function.
#![cfg(feature = "macros")]

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use idem::{Engine, Error, ErrorKind, idempotent, with_engine};

/// How often each body ran.
static UNNAMED: AtomicU32 = AtomicU32::new(0);
static GENERIC: AtomicU32 = AtomicU32::new(0);

const FIRST: u32 = line!() + 5;

mod first {
    use super::*;

    #[idempotent(name = "charge.v1", key = id)]
    pub(crate) async fn charge(id: u64) -> Result<u64, Error> {
        Ok(id)
    }

    #[idempotent(key = id)]
    pub(crate) async fn ship(id: u64) -> Result<String, Error> {
        UNNAMED.fetch_add(1, SeqCst);
        let _ = id;
        Ok("first".to_owned())
    }
}

const SECOND: u32 = line!() + 5;

mod second {
    use super::*;

    #[idempotent(name = "charge.v1", key = id)]
    pub(crate) async fn charge(id: u64) -> Result<u64, Error> {
        Ok(id)
    }

    #[idempotent(key = id)]
    pub(crate) async fn ship(id: u64) -> Result<String, Error> {
        UNNAMED.fetch_add(1, SeqCst);
        let _ = id;
        Ok("second".to_owned())
    }
}

#[tokio::test]
async fn two_functions_with_one_name_fail_with_both_source_locations() {
    with_engine(Engine::in_memory(), async {
        first::charge(1).await.unwrap();
        for _ in 0..2 {
            let error = second::charge(2).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert_eq!(
                error.to_string(),
                format!(
                    "charge.v1: two functions have this name: tests/api/names.rs:{FIRST}:5 and tests/api/names.rs:{SECOND}:5; \
                     give a new `name` to the one that was deployed later, because a new name hides a function's records"
                )
            );
            assert!(!error.may_have_run() && !error.is_retryable());
        }
        first::charge(3).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn unnamed_functions_are_distinguished_by_their_module_paths() {
    with_engine(Engine::in_memory(), async {
        for _ in 0..2 {
            assert_eq!(first::ship(1).await.unwrap(), "first");
            assert_eq!(second::ship(1).await.unwrap(), "second");
        }
    })
    .await;
    assert_eq!(UNNAMED.load(SeqCst), 2);
}

macro_rules! operations {
    ($($function:ident $name:literal),*) => {$(
        #[idempotent(name = $name, key = id)]
        async fn $function(id: u64) -> Result<u64, Error> {
            Ok(id)
        }
    )*};
}

operations!(alone "alone", twin "twin", other_twin "twin");

#[tokio::test]
async fn a_name_collision_within_one_macro_invocation_is_detected() {
    with_engine(Engine::in_memory(), async {
        alone(1).await.unwrap();
        twin(1).await.unwrap();
        assert_eq!(other_twin(1).await.unwrap_err().kind(), ErrorKind::Config);
    })
    .await;
}

#[tokio::test]
async fn calls_without_the_attribute_may_share_a_name() {
    let engine = Engine::in_memory();
    for id in 0..2 {
        let call = engine.operation("charge.v1").key(&id);
        call.run(async |_| Ok::<_, Error>(id)).await.unwrap();
    }
    with_engine(engine, first::charge(5)).await.unwrap();
}

#[tokio::test]
async fn nested_functions_with_the_same_module_and_name_are_a_configuration_error() {
    async fn order(id: u64) -> Result<u64, Error> {
        #[idempotent(key = id)]
        async fn weigh(id: u64) -> Result<u64, Error> {
            Ok(id)
        }
        weigh(id).await
    }

    async fn parcel(id: u64) -> Result<u64, Error> {
        #[idempotent(key = id)]
        async fn weigh(id: u64) -> Result<u64, Error> {
            Ok(id)
        }
        weigh(id).await
    }

    with_engine(Engine::in_memory(), async {
        assert_eq!(order(1).await.unwrap(), 1);
        let error = parcel(1).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(
            error.to_string().starts_with("api::names::weigh: two functions have this name: tests/api/names.rs:"),
            "{error}"
        );
    })
    .await;
}

trait Kind {
    const KIND: &'static str;
}

impl Kind for u8 {
    const KIND: &'static str = "byte";
}

impl Kind for f64 {
    const KIND: &'static str = "number";
}

#[idempotent(key = id, skip(value))]
async fn echo<T: serde::Serialize + serde::de::DeserializeOwned>(id: u64, value: T) -> Result<T, Error> {
    GENERIC.fetch_add(1, SeqCst);
    Ok(value)
}

#[idempotent(key = (T::KIND, id), skip(value))]
async fn echo_kind<T: Kind + serde::Serialize + serde::de::DeserializeOwned>(id: u64, value: T) -> Result<T, Error> {
    Ok(value)
}

#[tokio::test]
async fn a_generic_function_is_one_operation_for_all_its_instantiations() {
    with_engine(Engine::in_memory(), async {
        assert_eq!(echo(7, 1_u8).await.unwrap(), 1);
        let replayed = echo(7, 2.5_f64).await.unwrap();
        assert!((replayed - 1.0).abs() < f64::EPSILON, "the byte's record, read as a number");
        assert_eq!(GENERIC.load(SeqCst), 1);

        assert_eq!(echo_kind(7, 1_u8).await.unwrap(), 1);
        let executed = echo_kind(7, 2.5_f64).await.unwrap();
        assert!((executed - 2.5).abs() < f64::EPSILON, "what tells them apart is in the key");
    })
    .await;
}

/// What the tests of a file share, called once more by a helper.
fn set_up() {
    idem::test_engine!();
    idem::test_engine!();
}

#[test]
fn test_engine_gives_each_test_runtime_its_own_engine() {
    static RUNS: AtomicU32 = AtomicU32::new(0);

    #[idempotent(name = "orders.pack", key = id)]
    async fn pack(id: u64) -> Result<u32, Error> {
        let _ = id;
        Ok(RUNS.fetch_add(1, SeqCst))
    }

    // Each test has a runtime of its own, of either kind.
    for (run, mut test) in [tokio::runtime::Builder::new_current_thread(), tokio::runtime::Builder::new_multi_thread()]
        .into_iter()
        .enumerate()
    {
        let test = test.enable_all().build().expect("a runtime");
        test.block_on(async {
            assert_eq!(pack(7).await.expect_err("not set up").kind(), ErrorKind::NoEngine);
            set_up();
            let first = pack(7).await.expect("executed");
            assert_eq!(first, u32::try_from(run).expect("few"), "no other test's result");
            set_up();
            assert_eq!(tokio::spawn(pack(7)).await.expect("no panic").expect("replayed"), first);
        });
    }
}

/// Copies a function's attributes to a wrapper around it, as Leptos's `#[server]` does.
macro_rules! with_wrapper {
    ($(#[$attribute:meta])* async fn $name:ident($id:ident: u64) -> $result:ty $body:block) => {
        $(#[$attribute])*
        async fn inner($id: u64) -> $result $body

        $(#[$attribute])*
        async fn $name($id: u64) -> $result {
            inner($id).await
        }
    };
}

with_wrapper! {
    #[idempotent(name = "copied", key = id)]
    async fn copied(id: u64) -> Result<u64, Error> {
        Ok(id)
    }
}

#[tokio::test]
async fn the_error_about_a_copied_attribute_says_where_to_put_it() {
    let error = with_engine(Engine::in_memory(), copied(1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    let message = error.to_string();
    assert_eq!(message.matches("tests/api/names.rs:").count(), 1, "{message}");
    assert!(message.contains("another macro may have copied it, so move"), "{message}");
}
