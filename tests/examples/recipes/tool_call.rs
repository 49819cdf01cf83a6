//! An agent's tool call.

recipe!(tool_call);

use std::time::Duration;

use support::drills::{Caller, Recipe, SERVICE, respond};
use support::traffic::{Day, Traffic};

/// Makes each request take two seconds, and the first one fail.
fn start_tracker() {
    downstream::on("create_ticket", async |request| {
        tokio::time::sleep(Duration::from_secs(2)).await;
        anyhow::ensure!(request.number > 1, "the tracker is down");
        Ok(())
    });
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_not_replayed_and_a_ticket_is() {
    idem::test_engine!();
    start_tracker();
    let call = async |run, id| call_tool(run, Some(id), json!({ "title": "Refund" })).await["content"].take();
    assert_eq!(call("run-1", "call-1").await, "the tracker is down");
    let (first, duplicate) = tokio::join!(call("run-1", "call-1"), call("run-1", "call-1"));
    assert_eq!([first, duplicate], ["ticket 1"; 2]);
    assert_eq!(call("run-1", "call-2").await, "ticket 2");
    assert_eq!(call("run-2", "call-1").await, "ticket 3");
}

#[tokio::test(start_paused = true)]
async fn arguments_of_any_size_and_order_are_a_key() {
    idem::test_engine!();
    let call = async |arguments| call_tool("run", None, arguments).await["content"].take();
    let log = "error\n".repeat(20_000);
    assert_eq!(call(json!({ "title": "Refund", "log": log })).await, "ticket 1");
    assert_eq!(call(json!({ "log": log, "title": "Refund" })).await, "ticket 1");
    assert_eq!(call(json!({ "log": log, "title": "Return" })).await, "ticket 2");
}

#[tokio::test(start_paused = true)]
async fn an_id_may_be_reused_or_empty() {
    idem::test_engine!();
    let call = async |id, title| call_tool("run", Some(id), json!({ "title": title })).await["content"].take();
    assert_eq!(call("call_0", "Refund").await, "ticket 1");
    assert_eq!(call("call_0", "Return").await, "ticket 2");
    assert_eq!([call("", "Repair").await, call("", "Repair").await], ["ticket 3"; 2]);
}

const DRILLS: Recipe = Recipe {
    effect: Some("create_ticket"),
    caller: Some(Caller { request: |_| respond(call()), timeout: 60, pause: 2 }),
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

/// Calls the tool every minute. The first call fails and is retried, and a run resumes from a checkpoint every hour.
async fn traffic(minute: u32) {
    start_tracker();
    let run = format!("run-{minute}");
    let call = || call_tool(&run, Some("call-1"), json!({ "title": "Refund" }));
    if minute.is_multiple_of(60) {
        call().await;
    }
    assert_eq!(call().await["content"], format!("ticket {}", minute + 1));
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("tool call", || Day::of(traffic)).check();
}
