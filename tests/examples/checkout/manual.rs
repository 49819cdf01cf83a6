//! Runs the manual's payments through every sequence of provider failures. No order is charged twice, and each is
//! eventually paid.

mod customer;
mod payments;
mod provider;
mod provider_keys;
mod rejections;

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use idem::queue::{Consumer, RedisStreams, json};
use idem::{Engine, Policy, RedisStore};
use test_support::RedisServer;

use self::customer::{Card, Customer, Step, Violation};
use self::payments::{Form, Order, Payments, Protection};
use self::provider::Event;

/// A consumer passes the function's results to its rules, so its sequences check the function too.
const MANUAL: [(Form, Protection); 8] = [
    (Form::Consumer, Protection::AtMostOnce),
    (Form::Consumer, Protection::Lookup),
    (Form::Consumer, Protection::ProviderKey),
    (Form::Consumer, Protection::LookupAndProviderKey),
    (Form::Layer, Protection::AtMostOnce),
    (Form::Layer, Protection::ProviderKey),
    (Form::Handler, Protection::AtMostOnce),
    (Form::Handler, Protection::Lookup),
];

/// Plays every sequence of up to `length` steps, and returns how many there were, or the first violation.
///
/// An event has no effect if its request never reaches the provider, so one sequence stands for all that differ only in
/// it. A 503 returns the same error as a timeout before the charge, so the same goes for what follows those two.
async fn explore((form, protection): (Form, Protection), length: usize) -> Result<usize, (Violation, Vec<Step>)> {
    let mut prefixes = vec![Vec::new()];
    let mut played = 0;
    let mut engine = Engine::in_memory();
    while let Some(prefix) = prefixes.pop() {
        for card in [Card::Same, Card::Another].into_iter().take(prefix.len() + 1) {
            for event in Event::ALL {
                let steps = [&prefix[..], &[(event, card)]].concat();
                played += 1;
                if played % 1000 == 0 {
                    engine = Engine::in_memory();
                }
                let customer = Customer::new(&engine, form, protection, format!("order-{played:016}"));
                let reached_provider = customer.play(&steps).await.map_err(|violation| (violation, steps.clone()))?;
                prefixes.extend((steps.len() < length && event != Event::ServerError).then_some(steps));
                if !reached_provider {
                    break;
                }
            }
        }
    }
    Ok(played)
}

/// Explores each payment of the manual on a thread of its own.
fn explore_the_manual(length: usize) {
    std::thread::scope(|scope| {
        for payment in MANUAL {
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
                let played = runtime.expect("a runtime").block_on(explore(payment, length));
                assert!(played.is_ok(), "{payment:?}: {played:?}");
            });
        }
    });
}

#[test]
fn three_events_never_charge_twice_and_never_get_stuck() {
    explore_the_manual(3);
}

/// `cargo xtask release-check` runs this in the step `payments`, because it keeps every core busy for minutes.
#[test]
fn four_events_never_charge_twice_and_never_get_stuck() {
    explore_the_manual(4);
}

#[tokio::test(start_paused = true)]
async fn the_sequences_expose_the_usual_mistakes() {
    let mistakes = [
        (Form::Function, Protection::BlockingWhenUnreachable, Violation::BlockedWithoutDoubt),
        (Form::Function, Protection::ConstantKey, Violation::Stuck),
        (Form::Function, Protection::KeyPerAttempt, Violation::ChargedTwice),
        (Form::Function, Protection::KeyPerRejection, Violation::ChargedTwice),
        (Form::Function, Protection::LookupComparingTheCard, Violation::Stuck),
        (Form::Function, Protection::LookupAfterCrashesOnly, Violation::ChargedTwice),
        (Form::Layer, Protection::RefusingCrashesOnly, Violation::ChargedTwice),
        (Form::ConsumerWithDefaultRules, Protection::AtMostOnce, Violation::DeclineRetried),
    ];
    for (form, protection, expected) in mistakes {
        let (found, steps) = explore((form, protection), 2).await.expect_err("a mistake causes a violation");
        assert_eq!(found, expected, "{form:?} with {protection:?} after {steps:?}");
    }
}

/// Plays all sequences of two steps concurrently, on the real clock.
async fn check_on(engine: impl Fn() -> Engine) {
    let seconds = Event::ALL.into_iter().flat_map(|event| [(event, Card::Same), (event, Card::Another)]);
    let sequences = seconds.flat_map(|second| Event::ALL.map(|first| [(first, Card::Same), second]));
    // Functions that share a name need an engine each.
    let payments = MANUAL.map(|payment| (payment, engine()));
    let cases = sequences.flat_map(|steps| payments.iter().map(move |payment| (payment, steps))).enumerate();
    let play = async |(number, (&((form, protection), ref engine), steps)): (usize, (_, [Step; 2]))| {
        let played = Customer::new(engine, form, protection, format!("order-{number:016}")).play(&steps).await;
        assert!(played.is_ok(), "{form:?} with {protection:?} after {steps:?}: {played:?}");
    };
    stream::iter(cases).for_each_concurrent(192, play).await;
}

fn engine_on(store: impl idem::store::Store) -> Engine {
    let policy = Policy::new().lease(Duration::from_secs(2));
    Engine::builder(store).policy(policy).store_timeout(Duration::from_mins(1)).build().expect("a valid policy")
}

#[tokio::test]
async fn two_events_have_the_same_outcomes_on_redis() {
    let server = RedisServer::start().unwrap();
    check_on(|| engine_on(RedisStore::from_url(&server.url()).unwrap())).await;
}

#[tokio::test]
async fn two_events_have_the_same_outcomes_on_postgres() {
    let Some(server) = test_support::Postgres::start_or_skip(&["max_connections=300"]) else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    let pool = sqlx::PgPool::connect_lazy(&server.url()).unwrap();
    check_on(|| engine_on(idem::postgres::PostgresStore::new(&pool))).await;
}

#[tokio::test]
async fn a_consumer_submits_a_declined_card_once_and_outlasts_an_unreachable_provider() {
    let server = RedisServer::start().unwrap();
    let client = redis::Client::open(server.url()).unwrap();
    let source = RedisStreams::new(client.get_multiplexed_async_connection().await.unwrap(), "payments", "billing");
    let payments = Payments::new(Protection::AtMostOnce);
    payments.provider.expect([Event::Unreachable, Event::Decline]);
    let order = r#"{"id": "order-1", "card": "expired", "cents": 4200}"#;
    server.command(&["XADD", "payments", "*", "payload", order]).unwrap();

    let is_dead_lettered = async {
        while server.command(&["XLEN", "payments:billing:dead"]).unwrap().int() != Some(1) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let handler = json(|order: Order| payments.pay(order));
    let consuming = Consumer::new(source.await.unwrap()).rules(payments::rules()).run(handler, is_dead_lettered);
    let consuming = idem::with_engine(Engine::in_memory(), Box::pin(consuming));
    tokio::time::timeout(Duration::from_mins(1), consuming).await.unwrap().unwrap();
    assert_eq!((payments.provider.requests(), payments.provider.charges()), (2, 0));
}
