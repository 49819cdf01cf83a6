//! A large result.

recipe!(large_result);

use std::time::Duration;

use support::drills::{Caller, Recipe, SERVICE, respond};
use support::traffic::{Day, Traffic};

/// Makes the first of every sixty mails fail.
fn start_mail_server() {
    downstream::on("send_mail", async |request| {
        anyhow::ensure!(request.number % 60 != 1, "the mail server is down");
        Ok(())
    });
}

#[tokio::test]
async fn a_retry_mails_the_invoice_that_the_first_attempt_rendered() {
    idem::test_engine!();
    start_mail_server();
    assert_eq!(mail_invoice(7).await.unwrap_err().to_string(), "the mail server is down");
    for _ in 0..2 {
        mail_invoice(7).await.unwrap();
    }
    assert_eq!(["render_invoice", "send_mail"].map(downstream::requests), [1, 2]);
    assert_eq!(downstream::take("send_mail"), ["7, [201; 300000]"]);
}

/// An upload that has timed out can still arrive after the next attempt's.
#[tokio::test]
async fn each_attempt_uploads_to_an_object_of_its_own() {
    idem::test_engine!();
    let (sender, objects) = std::sync::mpsc::channel();
    downstream::on("upload", move |request| {
        sender.send(request.arguments).unwrap();
        std::future::ready(Err(anyhow::anyhow!("the upload timed out")))
    });
    for _ in 0..2 {
        mail_invoice(7).await.unwrap_err();
    }
    assert_ne!(objects.try_recv().unwrap(), objects.try_recv().unwrap());
}

const DRILLS: Recipe = Recipe {
    effect: Some("render_invoice"),
    caller: Some(Caller { request: |_| respond(call()), timeout: 3600, pause: 5 }),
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

/// Mails an invoice every minute, and retries after an error. One order an hour is delivered twice.
async fn traffic(minute: u32) {
    downstream::takes("render_invoice", Duration::from_secs(2));
    start_mail_server();
    let mail = || mail_invoice(minute.into());
    if mail().await.is_err() || minute.is_multiple_of(60) {
        mail().await.expect("the retry succeeds");
    }
    // A day's invoices would take 400 MB.
    OBJECTS.take();
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("large result", || Day::of(traffic)).check();
}
