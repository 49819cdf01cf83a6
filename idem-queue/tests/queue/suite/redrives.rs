//! The selective redrive, which every adapter must support.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use idem::{Engine, RedisStore};
use idem_queue::{History, Message, Reason, Redrive, RedriveReport, Rules, Source, json};
use test_support::{Proxy, RedisServer};
use tokio::time::{Instant, sleep};

use super::{Broker, Ledger, consumer, next, numbers, peek};
use crate::{AppError, ms, until};

fn counts(report: &RedriveReport) -> [Vec<(&'static str, usize)>; 3] {
    [&report.selected, &report.skipped, &report.too_old].map(|counts: &BTreeMap<_, _>| Vec::from_iter(counts.clone()))
}

/// Consumes until the dead-letter queue has `count` messages. Payload 0 is a mismatch, and other numbers are invalid.
async fn fail(broker: &impl Broker, count: usize) {
    let engine = &Engine::in_memory();
    let charge =
        async |timestamp: u32| engine.operation("charge").key("p").fingerprint(&timestamp).run(async |_| Ok(())).await;
    let charged: Result<(), AppError> = charge(1).await;
    charged.unwrap();
    let handler = json(|n: u32| async move { if n == 0 { charge(2).await } else { Err(AppError::Invalid) } });
    let done = until(async || {
        let report = broker.redrive_with(Redrive::new().dry_run(true)).await;
        counts(&report).concat().iter().map(|(_, count)| count).sum::<usize>() == count
    });
    consumer(broker.source().await).run(handler, done).await.unwrap();
}

pub(crate) async fn a_redrive_leaves_the_messages_that_have_run(broker: &impl Broker) {
    broker.publish(&[numbers(4), vec![Message::new("not JSON")]].concat()).await;
    fail(broker, 5).await;
    let preview = broker.redrive_with(Redrive::new().dry_run(true)).await;
    assert_eq!(counts(&preview), [vec![("permanent", 3), ("unparsable", 1)], vec![("mismatch", 1)], vec![]]);
    assert_eq!(broker.backlog().await, 0, "a dry run moves nothing");

    let permanent = Redrive::new().reasons(["permanent"]);
    assert_eq!(broker.redrive_with(permanent.clone().limit(2)).await.total_selected(), 2);
    assert_eq!(broker.redrive_with(permanent).await.total_selected(), 1);
    // The new engine has no record of the first charge, as after the retention.
    let ledger = &Ledger::new();
    consumer(broker.source().await)
        .run(json(|n: u32| ledger.book(n.wrapping_sub(1))), ledger.handled(3))
        .await
        .unwrap();
    ledger.assert_booked_once(3, broker).await;
    assert_eq!(ledger.calls.get(), 3);

    let rest = broker.redrive_with(Redrive::new().reasons(["mismatch"])).await;
    assert_eq!(counts(&rest), [vec![("mismatch", 1)], vec![("unparsable", 1)], vec![]], "skipped letters stay");
    assert_eq!(peek(broker.source().await, 1).await[0].payload, "0");
}

pub(crate) async fn a_redrive_leaves_old_dead_letters(broker: &impl Broker) {
    let messages = numbers(3);
    broker.publish(&messages[1..]).await;
    fail(broker, 2).await;
    let written = Instant::now();
    sleep(ms(1500)).await;
    let report = broker.redrive_with(Redrive::new().newer_than(written.elapsed().saturating_sub(ms(1000)))).await;
    assert_eq!(counts(&report), [vec![], vec![], vec![("permanent", 2)]]);
    assert_eq!(broker.redrive_with(Redrive::new().newer_than(Duration::from_hours(1))).await.total_selected(), 2);
    assert_eq!(broker.redrive_with(Redrive::new().newer_than(Duration::MAX)).await, RedriveReport::default());
}

pub(crate) async fn a_message_keeps_its_age_through_redrives(broker: &impl Broker) {
    broker.publish(&numbers(2)[1..]).await;
    fail(broker, 1).await;
    let first_failure = Instant::now();
    sleep(ms(1500)).await;
    for _ in 0..2 {
        assert_eq!(broker.redrive_with(Redrive::new()).await.total_selected(), 1);
        fail(broker, 1).await;
    }
    // The records of the steps before the first failure are at least this old.
    let retention = first_failure.elapsed().saturating_sub(ms(100));
    let report = broker.redrive_with(Redrive::new().newer_than(retention)).await;
    assert_eq!(counts(&report), [vec![], vec![], vec![("permanent", 1)]]);
    assert_eq!(broker.backlog().await, 0);
}

pub(crate) async fn retries_and_outages_count_toward_the_age(broker: &impl Broker) {
    let hour = Duration::from_hours(1);
    let first_retry = UNIX_EPOCH.elapsed().unwrap().saturating_sub(2 * hour).as_millis();
    let mut history = History::parse(&format!("1:1:{first_retry}")).unwrap();
    let store = RedisServer::start().unwrap();
    let proxy = Proxy::start(store.port()).unwrap();
    proxy.refuse(true);
    let engine = Engine::builder(RedisStore::from_url(&proxy.url()).unwrap()).store_timeout(ms(50)).build().unwrap();
    let outage: Result<(), AppError> = engine.operation("charge").key("p").run(async |_| Ok(())).await;
    _ = Rules::new().decide(&outage, &mut history);
    assert!(!history.to_string().starts_with(&format!("1:2:{first_retry}")), "an outage restarts the retry period");

    broker.publish(&numbers(1)).await;
    let mut source = broker.source().await;
    source.start(1).await.unwrap();
    let mut delivery = next(&source).await;
    delivery.history = History::parse(&history.to_string()).unwrap();
    source.dead_letter(&delivery, &Reason::unparsable("")).await.unwrap();
    source.ack(&delivery).await.unwrap();
    assert_eq!(broker.redrive_with(Redrive::new().newer_than(hour)).await.too_old, [("unparsable", 1)].into());
    assert_eq!(broker.redrive_with(Redrive::new().newer_than(3 * hour)).await.total_selected(), 1);
    assert_eq!(next(&source).await.message.header("idem-first-failure"), None, "handlers see the original headers");
}
