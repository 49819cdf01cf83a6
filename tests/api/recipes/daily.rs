//! Once a day.

use chrono::{DateTime, NaiveDate, Utc};
use idem::idempotent;

#[idempotent(name = "reports.daily", key = day, retention = "30d")]
async fn daily_report(day: NaiveDate) -> anyhow::Result<()> {
    send_report(day).await // your code
}

async fn on_schedule(scheduled_for: DateTime<Utc>) -> anyhow::Result<()> {
    daily_report(scheduled_for.date_naive()).await
}

// The rest tests the recipe.

static SENT: std::sync::Mutex<Vec<NaiveDate>> = std::sync::Mutex::new(Vec::new());

async fn send_report(day: NaiveDate) -> anyhow::Result<()> {
    SENT.lock().expect("the list").push(day);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_catch_up_run_repeats_no_report() {
    idem::test_engine!();
    let monday = "2026-03-02T23:59:00Z".parse().unwrap();
    let tuesday = "2026-03-03T23:59:00Z".parse().unwrap();
    on_schedule(monday).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(25 * 3600)).await;
    on_schedule(tuesday).await.unwrap();
    on_schedule(monday).await.unwrap();
    assert_eq!(*SENT.lock().unwrap(), [monday.date_naive(), tuesday.date_naive()]);
}
