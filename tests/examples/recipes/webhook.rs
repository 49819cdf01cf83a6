//! A webhook that acknowledges duplicates.

mod formats;

recipe!(webhook);

use std::time::Duration;

use support::drills::{Caller, Recipe, SERVICE, respond};
use support::traffic::{Day, Traffic};
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn only_a_handled_event_is_acknowledged() {
    downstream::on("handle_event", async |request| {
        sleep(Duration::from_secs(1)).await;
        anyhow::ensure!(request.arguments != "broken", "the ledger is down");
        Ok(())
    });
    let app = webhooks(&Engine::in_memory());
    let deliver = async |signature: &str, event: &str| {
        let request = Request::post("/webhooks/billing").header("webhook-id", "evt_1").header("signature", signature);
        app.clone().oneshot(request.body(event.to_owned()).unwrap()).await.unwrap().status().as_u16()
    };
    let overlapping = async {
        sleep(Duration::from_millis(100)).await;
        deliver("valid", "paid").await
    };
    assert_eq!(tokio::join!(deliver("valid", "broken"), overlapping), (503, 503));
    assert_eq!(deliver("valid", "paid").await, 204);
    sleep(Duration::from_hours(29 * 24)).await;
    assert_eq!((deliver("valid", "broken").await, deliver("wrong", "paid").await), (204, 401));
}

const DRILLS: Recipe = Recipe {
    effect: Some("handle_event"),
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
    downstream::takes("handle_event", Duration::from_secs(1));
    let app = webhooks(&Engine::current());
    let deliver = async |after| {
        sleep(Duration::from_millis(after)).await;
        let builder = Request::post("/webhooks/billing").header("webhook-id", minute);
        let request = builder.body("event".to_owned()).expect("a request");
        app.clone().oneshot(request).await.expect("a response").status().as_u16()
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
    Traffic::new("webhook", || Day::of(traffic)).check();
}
