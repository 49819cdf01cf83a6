//! One call for each shape of key, scope, name and argument list.

use std::collections::BTreeMap;

use idem::{Attempt, Error, IdempotencyKey, KeyWriter, idempotent};

/// Returns a value that differs for every execution, so a rerun cannot pass for a replay.
pub fn stamp() -> Result<u64, Error> {
    Ok(Attempt::current().fence().get())
}

#[derive(IdempotencyKey)]
struct OrderId(u32);

#[derive(IdempotencyKey)]
struct Pair(#[idem(key)] u32, #[idem(key)] &'static str);

#[derive(IdempotencyKey)]
pub(crate) struct Message {
    #[idem(key)]
    pub(crate) id: u32,
    pub(crate) note: Option<u32>,
}

#[derive(IdempotencyKey)]
struct Envelope {
    #[idem(key)]
    pair: Pair,
    #[idem(key)]
    message: Message,
    cents: u32,
}

#[derive(IdempotencyKey)]
enum Target {
    User(u32),
    #[idem(rename = "team")]
    Group(Pair),
    All,
}

#[derive(IdempotencyKey)]
enum Event {
    Paid {
        #[idem(key)]
        order: u32,
        cents: u32,
    },
    Closed,
}

struct Manual(&'static [u8]);

impl IdempotencyKey for Manual {
    fn write_key(&self, key: &mut KeyWriter) {
        self.0.iter().for_each(|part| key.part(part));
    }
}

#[idempotent(name = "keyed", key = key)]
pub(crate) async fn keyed<K: IdempotencyKey>(key: K) -> Result<u64, Error> {
    stamp()
}

#[idempotent(name = "tuple", key = (tenant, key))]
async fn tuple<K: IdempotencyKey>(tenant: &str, key: K, cents: u32) -> Result<u64, Error> {
    stamp()
}

#[idempotent(name = "scoped", key = key, scope = scope)]
async fn scoped<S: IdempotencyKey + serde::Serialize>(scope: S, key: u32) -> Result<u64, Error> {
    stamp()
}

#[idempotent(name = "arguments", key = key)]
async fn arguments<A: serde::Serialize>(key: u32, first: A, last: Option<u32>) -> Result<u64, Error> {
    stamp()
}

#[idempotent(name = "explicit::r#name", key = key, fingerprint = note)]
async fn explicit(key: (u32, (u32, u32)), note: Option<u32>) -> Result<u64, Error> {
    stamp()
}

#[idempotent(name = "skipped", key = (tenant, message), skip_all)]
async fn skipped(tenant: u32, message: Message) -> Result<u64, Error> {
    stamp()
}

#[idempotent(key = key)]
async fn default_name(key: u32) -> Result<u64, Error> {
    stamp()
}

mod r#async {
    #[idem::idempotent(key = key)]
    pub(super) async fn r#move(key: u32) -> Result<u64, idem::Error> {
        super::stamp()
    }
}

/// Makes each call on the current engine and returns the results.
pub async fn call_all() -> Vec<String> {
    let mut results = Vec::new();
    macro_rules! calls {
        ($($call:expr),* $(,)?) => { $(results.push(format!("{:?}", Box::pin($call).await));)* };
    }
    let message = |id| Message { id, note: Some(5) };
    let long = "x".repeat(300);
    calls![
        keyed("order-1"),
        keyed("a:b {c} 100% é\n"),
        keyed(&long),
        keyed((i128::MIN, u128::MAX, true, 'c', Some(7), "")),
        keyed(uuid::Uuid::from_u128(0xabcd << 90)),
        keyed(ulid::Ulid::from(0xabcd_u128 << 90)),
        keyed((1, (2, 3))),
        keyed(((4,), ((5, 6), "-0001-01-31"))),
        keyed((&long, (2, 3))),
        keyed(OrderId(7)),
        keyed(Pair(7, "b")),
        keyed(message(8)),
        keyed(Envelope { pair: Pair(9, "b"), message: message(9), cents: 5 }),
        keyed(Target::User(7)),
        keyed(Target::Group(Pair(7, "b"))),
        keyed(Target::All),
        keyed(Event::Paid { order: 7, cents: 5 }),
        keyed(Event::Closed),
        keyed(Manual(&[10, 11])),
        tuple("acme", OrderId(7), 5),
        tuple("acme", Pair(7, "b"), 5),
        tuple("acme", message(8), 5),
        tuple("acme", Target::User(7), 5),
        tuple("acme", Event::Paid { order: 7, cents: 5 }, 5),
        tuple("acme", Event::Closed, 5),
        tuple("acme", Manual(&[10, 11]), 5),
        tuple("acme", Manual(&[]), 5),
        scoped("acme", 1),
        scoped(("eu", "acme"), 1),
        scoped((1, (2, 3)), 1),
        scoped(&long, 1),
        arguments(1, (-1, 1.5, "text", [1, 2], (), Ok::<_, ()>('c')), Some(1)),
        arguments(2, BTreeMap::from([("a", None), ("b", Some(1))]), Some(1)),
        arguments(3, serde_json::json!({"a": [1, 2.5, null]}), Some(1)),
        arguments(4, None::<u8>, Some(1)),
        arguments(5, 7, None),
        arguments(6, None::<u8>, None),
        explicit((1, (2, 3)), None),
        skipped(1, message(1)),
        default_name(1),
        r#async::r#move(1),
    ];
    for year in [2026, -1, 10_000] {
        let date = chrono::NaiveDate::from_ymd_opt(year, 1, 31).expect("a date");
        let at = date.and_hms_milli_opt(23, 59, 59, 500).expect("a time");
        calls![keyed(("chrono", date, at, at.and_utc()))];
    }
    for year in [2026, -1] {
        let date = time::Date::from_ordinal_date(year, 31).expect("a date");
        let at = date.with_hms_milli(23, 59, 59, 500).expect("a time");
        calls![keyed(("time", date, at, at.assume_utc(), at.as_utc()))];
    }
    for date in ["2026-01-31", "-000001-01-31"] {
        let at: jiff::civil::DateTime = format!("{date}T23:59:59.5").parse().expect("a time");
        let instant: jiff::Timestamp = format!("{at}Z").parse().expect("an instant");
        calls![keyed(("jiff", at.date(), at, instant))];
    }
    results
}
