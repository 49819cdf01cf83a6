//! The scope and the retention of a call inside another. `idem-postgres/tests/postgres/nesting.rs` covers calls inside
//! `tx`.

use std::cell::Cell;
use std::time::Duration;

use idem::call::{Call, Errors};
use idem::{Attempt, Engine, Error, ErrorKind, MemoryStore, OnCrash, Policy, idempotent};

const DAY: Duration = Duration::from_hours(24);

thread_local! {
    static RUNS: Cell<u32> = const { Cell::new(0) };
}

fn run() -> u32 {
    RUNS.set(RUNS.get() + 1);
    RUNS.get()
}

/// Checks that a call failed with `Config`, and that its message gives `cure` before `to_keep`.
#[track_caller]
fn assert_refused(result: Result<u32, Error>, cure: &str, to_keep: &str) {
    let error = result.unwrap_err();
    let message = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Config, "{message}");
    assert!(message.split_once(cure).is_some_and(|(_, rest)| rest.contains(to_keep)), "{message}");
}

fn call(name: &'static str) -> Call {
    Engine::current().operation(name).key(&1)
}

#[idempotent(name = "pay", scope = tenant, key = order, skip(body))]
async fn pay(tenant: &str, order: u8, body: impl Future<Output = Result<u32, Error>>) -> Result<u32, Error> {
    body.await
}

#[idempotent(name = "charge", key = order, policy = Policy::inherit().run_without_key(), detach)]
async fn charge(order: Option<u8>) -> Result<u32, Error> {
    Ok(run())
}

#[idempotent(name = "scoped", scope = tenant, key = order)]
async fn scoped_charge(tenant: &str, order: u8) -> Result<u32, Error> {
    Ok(run())
}

#[idempotent(name = "shared", key = order, skip(body), unscoped)]
async fn shared(order: u8, body: impl Future<Output = Result<u32, Error>>) -> Result<u32, Error> {
    body.await
}

#[tokio::test]
async fn a_call_without_a_scope_fails_inside_one_with_a_scope() {
    #[idempotent(name = "paired", key = (tenant, order))]
    async fn paired(tenant: &str, order: u8) -> Result<u32, Error> {
        Ok(run())
    }

    idem::test_engine!();
    for key in [Some(1), None] {
        assert_refused(pay("acme", 1, charge(key)).await, "`scope`", "`unscoped`");
    }
    assert_refused(pay("acme", 1, paired("acme", 1)).await, "`scope`", "`unscoped`");
    assert_refused(pay("acme", 1, call("built").run(async |_| Ok(run()))).await, "`scope`", "`unscoped`");
    assert_eq!(RUNS.get(), 0);

    // A stored result does not get past the rule either.
    assert_eq!(charge(Some(1)).await, Ok(1));
    assert_refused(pay("globex", 1, charge(Some(1))).await, "`scope`", "`unscoped`");
}

#[tokio::test]
async fn a_nested_scope_separates_tenants_and_unscoped_shares_their_work() {
    idem::test_engine!();
    assert_eq!(pay("acme", 1, scoped_charge("acme", 1)).await, Ok(1));
    assert_eq!(pay("globex", 1, scoped_charge("globex", 1)).await, Ok(2));
    for tenant in ["acme", "globex"] {
        assert_eq!(pay(tenant, 2, shared(2, async { Ok(run()) })).await, Ok(3));
        assert_eq!(pay(tenant, 3, call("built").unscoped().run(async |_| Ok(run()))).await, Ok(4));
    }
    assert_eq!(call("built").run(async |_| Ok::<_, Error>(run())).await, Ok(4));
}

#[tokio::test]
async fn unscoped_does_not_exempt_the_calls_below_it() {
    idem::test_engine!();
    assert_refused(Box::pin(pay("acme", 1, shared(1, charge(Some(1))))).await, "`scope`", "`unscoped`");
    assert_eq!(shared(1, charge(Some(1))).await, Ok(1));
}

#[tokio::test]
async fn a_call_cannot_be_both_scoped_and_unscoped() {
    idem::test_engine!();
    assert_refused(call("built").scope("acme").unscoped().run(async |_| Ok(run())).await, "`scope`", "`unscoped`");
}

#[idempotent(name = "job", key = month, skip(body), retention = "40d")]
async fn job(month: u8, body: impl Future<Output = Result<u32, Error>>) -> Result<u32, Error> {
    body.await
}

#[idempotent(name = "bill", key = order, skip(policy), policy = policy, at_most_once)]
async fn bill(order: u8, policy: Policy) -> Result<u32, Error> {
    Ok(run())
}

#[tokio::test]
async fn a_call_that_must_not_repeat_fails_inside_a_longer_retention() {
    idem::test_engine!();
    let refuses = Engine::current().operation("refuses").policy(Policy::new().on_crash(OnCrash::Refuse)).key(&1);
    let body = async |_: Attempt| Ok(run());
    let results = [
        job(1, bill(1, Policy::inherit())).await,
        job(1, refuses.run(body)).await,
        job(1, call("unknown").errors(Errors::new().unknown(|_| true)).run(body)).await,
        job(1, call("recovers").recover(async || Ok(None)).at_once().run(body)).await,
        job(1, shared(1, bill(1, Policy::inherit()))).await,
    ];
    for result in results {
        assert_refused(result, r#"`retention = "40d"`"#, r#"`retention = "1d"`"#);
    }
    assert_eq!(RUNS.get(), 0);
}

#[tokio::test]
async fn a_short_retention_in_between_does_not_hide_the_outer_one() {
    #[idempotent(name = "step", key = order, retention = "1h")]
    async fn step(order: u8) -> Result<u32, Error> {
        bill(order, Policy::inherit()).await
    }

    idem::test_engine!();
    assert_refused(job(1, step(1)).await, r#""40d""#, r#""1d""#);
    assert_eq!(step(1).await, Ok(1));
}

#[tokio::test]
async fn the_engines_at_most_once_and_retention_count() {
    for (retention, own) in [(90_000, Some("90s")), (90_001, Some("90001ms")), (40 * 86_400_000, None)] {
        let policy = Policy::new().at_most_once().retention(Duration::from_millis(retention));
        let engine = Engine::builder(MemoryStore::new()).policy(policy).build().unwrap();
        let result = idem::with_engine(engine, job(1, shared(1, async { Ok(run()) }))).await;
        match own {
            Some(own) => assert_refused(result, r#""40d""#, &format!(r#""{own}""#)),
            None => assert_eq!(result, Ok(1)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_retention_passes_and_is_not_replaced_by_the_outer_one() {
    #[idempotent(name = "fee", key = customer, at_most_once, retention = "25d")]
    async fn fee(customer: u8) -> Result<u32, Error> {
        Ok(run())
    }

    idem::test_engine!();
    assert_eq!([job(1, fee(7)).await, job(2, fee(7)).await], [Ok(1), Ok(1)]);
    tokio::time::sleep(26 * DAY).await;
    assert_eq!(job(3, fee(7)).await, Ok(2));
    assert_eq!(job(4, bill(1, Policy::inherit().retention(DAY))).await, Ok(3));
    // Work that may repeat needs none.
    assert_eq!(job(5, charge(Some(1))).await, Ok(4));
}
