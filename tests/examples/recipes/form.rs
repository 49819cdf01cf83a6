//! A double-clicked form.

recipe!(form);

use std::time::Duration;

use support::drills::{Caller, Recipe, SERVICE, respond};
use support::traffic::{Day, Traffic};

#[tokio::test(start_paused = true)]
async fn the_second_click_gets_the_order_of_the_first() {
    idem::test_engine!();
    downstream::takes("insert_order", Duration::from_secs(2));
    let click = |user, quantity| place_order(user, OrderForm { token: "a".into(), quantity });
    tokio::time::timeout(Duration::from_millis(200), click(7, 1)).await.unwrap_err();
    assert_eq!(click(7, 1).await.unwrap(), 1);
    assert_eq!(click(7, 5).await.unwrap_err().downcast::<idem::Error>().unwrap().kind(), idem::ErrorKind::Mismatch);
    assert_eq!(click(8, 1).await.unwrap(), 2);
}

const DRILLS: Recipe = Recipe {
    effect: Some("insert_order"),
    caller: Some(Caller { request: |_| respond(call()), timeout: 30, pause: 1 }),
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

/// Places an order every minute. One user in twenty clicks twice, and the browser abandons the first request.
async fn traffic(minute: u32) {
    downstream::takes("insert_order", Duration::from_secs(2));
    let click = || place_order(minute.into(), OrderForm { token: "a".into(), quantity: 1 });
    if minute.is_multiple_of(20) {
        tokio::time::timeout(Duration::from_millis(200), click()).await.expect_err("a timeout");
    }
    assert_eq!(click().await.expect("an order"), u64::from(minute) + 1);
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("form", || Day::of(traffic)).check();
}
