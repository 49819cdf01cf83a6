//! A webhook whose event has its ID in the body.

recipe!(webhook_function);

use std::time::Duration;

use axum::{Router, routing::post};
use idem::admin::{Expected, InspectReply, Key};
use idem::queue::{Disposition, History, Rules};
use idem::{Engine, Identity};
use support::drills::{Caller, Recipe, SERVICE, respond};
use support::traffic::{Day, Traffic};
use tokio::time::{sleep, timeout};

use super::senders::{self, PATH};
use crate::log::Log;

const SECOND: Duration = Duration::from_secs(1);

#[idempotent(name = "tokens.issue", key = event, policy = idem::Policy::inherit().discard_result())]
async fn issue_token(event: &str) -> anyhow::Result<()> {
    sleep(SECOND).await;
    Ok(())
}

/// Makes each event take a second. One of the kind `nested` first calls a step, and one of the kind `broken` fails.
fn start_ledger() {
    downstream::on("apply_event", async |request| {
        if request.arguments == "nested" {
            issue_token("evt_1").await?;
        }
        sleep(SECOND).await;
        anyhow::ensure!(request.arguments != "broken", "the ledger is down");
        Ok(())
    });
}

async fn deliver(kind: &str) -> u16 {
    receive(Json(Event { id: "evt_1".to_owned(), kind: kind.to_owned() })).await.as_u16()
}

async fn erase() {
    let engine = Engine::current();
    let identity = Identity::new("billing.hook", None, &Key::of("evt_1").expect("a key"));
    let InspectReply::Known(known) = engine.inspect(&identity).await.expect("a reply") else { panic!("no record") };
    engine.amend(&identity, Expected::of(&known)).erase().await.expect("a reply");
}

#[tokio::test(start_paused = true)]
async fn stripes_events_are_handled_once_each() {
    senders::assert_row("Stripe", &["`id`", "(#an-id-in-the-body)"]);
    idem::test_engine!();
    start_ledger();
    let app = Router::new().route(PATH, post(receive));
    assert_eq!(senders::send(&app, senders::stripe(), || downstream::peek("apply_event").len()).await, [1, 1, 2]);
    sleep(3 * 86_400 * SECOND).await;
    senders::send(&app, senders::stripe(), || 0).await;
    assert_eq!(downstream::take("apply_event"), ["invoice.finalized", "invoice.paid"]);
}

#[tokio::test(start_paused = true)]
async fn only_a_handled_event_is_acknowledged() {
    idem::test_engine!();
    start_ledger();
    let overlapping = async {
        sleep(SECOND / 10).await;
        deliver("paid").await
    };
    assert_eq!(tokio::join!(deliver("broken"), overlapping), (503, 503));

    // The call finishes although its sender disconnects.
    timeout(SECOND / 10, deliver("paid")).await.unwrap_err();
    sleep(SECOND).await;
    assert_eq!(downstream::take("apply_event"), ["paid"]);
    assert_eq!(deliver("paid").await, 204);

    erase().await;
    assert_eq!(deliver("paid").await, 204);
    assert_eq!(downstream::take("apply_event"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_nested_step_without_a_result_is_not_taken_for_a_handled_event() {
    idem::test_engine!();
    start_ledger();
    let (log, _logging) = Log::start();
    // An earlier delivery has finished this step, and failed in the next.
    issue_token("evt_1").await.unwrap();
    assert_eq!(deliver("nested").await, 503);
    assert!(log.text().contains("a webhook failed: tokens.issue: "), "{}", log.text());
    assert_eq!(downstream::take("apply_event"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_names_the_operation_that_has_no_result() {
    idem::test_engine!();
    start_ledger();
    let dead_identity = async |kind: &str| {
        let result = process(Event { id: "evt_1".to_owned(), kind: kind.to_owned() }).await;
        let Disposition::DeadLetter(reason) = Rules::new().decide(&result, &mut History::default()) else {
            panic!("no dead letter");
        };
        assert_eq!(reason.code(), "result_not_kept");
        reason.headers().into_iter().find(|(name, _)| *name == "idem-dead-identity").expect("an identity").1
    };
    issue_token("evt_1").await.unwrap();
    assert!(dead_identity("nested").await.starts_with("tokens.issue:"));

    assert_eq!(deliver("paid").await, 204);
    erase().await;
    assert!(dead_identity("paid").await.starts_with("billing.hook:"));
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_retries_only_after_a_5xx_outlasts_a_crash() {
    idem::test_engine!();
    start_ledger();
    let (log, _logging) = Log::start();
    let crashing = Engine::current().operation("billing.hook").key_only("evt_1");
    timeout(SECOND, crashing.run(async |_| std::future::pending::<anyhow::Result<()>>().await)).await.unwrap_err();
    for status in [503, 204] {
        sleep(20 * SECOND).await;
        assert_eq!(deliver("paid").await, status);
    }
    assert_eq!(downstream::take("apply_event"), ["paid"]);
    assert!(!log.text().contains("a webhook failed"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_conflict_of_a_nested_call_is_not_logged_either() {
    idem::test_engine!();
    start_ledger();
    let (log, _logging) = Log::start();
    let overlapping = async {
        sleep(SECOND / 10).await;
        deliver("nested").await
    };
    assert_eq!(tokio::join!(issue_token("evt_1"), overlapping).1, 503);
    assert!(!log.text().contains("a webhook failed"), "{}", log.text());
}

const DRILLS: Recipe = Recipe {
    effect: Some("apply_event"),
    caller: Some(Caller { request: |_| respond(call()), timeout: 10, pause: 5 }),
    ..SERVICE
};

#[test]
fn survives_the_quick_drills() {
    DRILLS.run_quick_drills();
}

#[test]
#[ignore = "slow"]
fn survives_the_slow_drills() {
    DRILLS.run_slow_drills();
}

/// Delivers an event every minute. Once an hour, the sender redelivers one while it is in flight, and again afterwards.
async fn traffic(minute: u32) {
    start_ledger();
    let deliver = async |after| {
        sleep(Duration::from_millis(after)).await;
        receive(Json(Event { id: minute.to_string(), kind: "paid".to_owned() })).await.as_u16()
    };
    if minute % 60 == 30 {
        assert_eq!(tokio::join!(deliver(0), deliver(500), deliver(5000)), (204, 503, 204));
    } else {
        assert_eq!(deliver(0).await, 204);
    }
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("webhook with a function", || Day::of(traffic)).check();
}
