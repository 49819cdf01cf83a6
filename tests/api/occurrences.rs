//! Actions that rightly happen again. Each scenario also retries every delivery, and runs a key that loses or repeats work.
#![cfg(feature = "macros")]

use std::time::Duration;

use idem::{Error, idempotent};

#[tokio::test]
async fn a_moved_booking_is_confirmed_again_only_with_its_version() {
    #[idempotent(key = (booking, version), skip(mails))]
    async fn by_version(mails: &mut Vec<u8>, booking: u32, version: u32, hour: u8) -> Result<(), Error> {
        mails.push(hour);
        Ok(())
    }
    #[idempotent(key = booking, skip(mails, hour))]
    async fn by_booking(mails: &mut Vec<u8>, booking: u32, hour: u8) -> Result<(), Error> {
        mails.push(hour);
        Ok(())
    }
    assert!(include_str!("../../docs/keys.md").contains("`key = (booking, version)`"));
    idem::test_engine!();
    let mut with_version = Vec::new();
    let mut without_version = Vec::new();
    for (version, hour) in [(1, 10), (1, 10), (2, 11), (1, 10), (2, 11), (3, 10), (3, 10)] {
        by_version(&mut with_version, 1, version, hour).await.unwrap();
        by_booking(&mut without_version, 1, hour).await.unwrap();
    }
    assert_eq!(with_version, [10, 11, 10]);
    assert_eq!(without_version, [10]);
}

#[tokio::test]
async fn a_version_that_each_retry_loads_repeats_the_work() {
    #[idempotent(key = (order, version), skip(row_version))]
    async fn ship(row_version: &mut u32, order: u32, version: u32) -> Result<(), Error> {
        *row_version += 1;
        Ok(())
    }
    idem::test_engine!();
    let mut from_request = 0;
    let mut reloaded = 0;
    for _ in 0..3 {
        ship(&mut from_request, 1, 0).await.unwrap();
        let version = reloaded;
        ship(&mut reloaded, 2, version).await.unwrap();
    }
    assert_eq!(from_request, 1);
    assert_eq!(reloaded, 3);
}

#[tokio::test]
async fn an_alert_that_fires_again_pages_only_with_the_time_of_the_change() {
    #[idempotent(key = (alert, status, changed_at), skip_all)]
    async fn by_change(pages: &mut Vec<String>, alert: &str, status: &str, changed_at: u64) -> Result<(), Error> {
        pages.push(status.to_owned());
        Ok(())
    }
    #[idempotent(key = (alert, status), skip_all)]
    async fn by_status(pages: &mut Vec<String>, alert: &str, status: &str) -> Result<(), Error> {
        pages.push(status.to_owned());
        Ok(())
    }
    assert!(include_str!("../../docs/keys.md").contains("`key = (alert, status, changed_at)`"));
    idem::test_engine!();
    let mut with_time = Vec::new();
    let mut without_time = Vec::new();
    for (status, changed_at) in [("firing", 100), ("resolved", 200), ("firing", 300)] {
        for _ in 0..2 {
            by_change(&mut with_time, "disk", status, changed_at).await.unwrap();
            by_status(&mut without_time, "disk", status).await.unwrap();
        }
    }
    assert_eq!(with_time, ["firing", "resolved", "firing"]);
    assert_eq!(without_time, ["firing", "resolved"]);
}

#[tokio::test]
async fn each_group_handles_an_event_only_in_its_own_scope() {
    #[idempotent(scope = group, key = event, skip(pushes))]
    async fn scoped(pushes: &mut [u32; 3], group: usize, event: u32) -> Result<(), Error> {
        pushes[group] += 1;
        Ok(())
    }
    #[idempotent(key = event, skip(pushes, group))]
    async fn shared(pushes: &mut [u32; 3], group: usize, event: u32) -> Result<(), Error> {
        pushes[group] += 1;
        Ok(())
    }
    idem::test_engine!();
    let mut with_scope = [0; 3];
    let mut without_scope = [0; 3];
    for event in [1, 2, 1, 2] {
        for group in 0..3 {
            scoped(&mut with_scope, group, event).await.unwrap();
            shared(&mut without_scope, group, event).await.unwrap();
        }
    }
    assert_eq!(with_scope, [2, 2, 2]);
    assert_eq!(without_scope, [2, 0, 0]);
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn a_recreated_database_needs_a_new_prefix() {
    let redis = test_support::RedisServer::start().unwrap();
    // Each database numbers its orders from 1.
    let ship_first_order = async |prefix: &str, parcel: &str| {
        let store = idem::redis::RedisStoreBuilder::from_url(&redis.url()).unwrap().prefix(prefix).build().unwrap();
        let engine = idem::Engine::builder(store).store_timeout(Duration::from_secs(20)).build().unwrap();
        let ship = engine.operation("orders.ship").key(&1);
        ship.run(async |_| Ok::<_, Error>(parcel.to_owned())).await.unwrap()
    };
    assert_eq!(ship_first_order("first", "old").await, "old");
    assert_eq!(ship_first_order("second", "new").await, "new");
    assert_eq!(ship_first_order("second", "repeated").await, "new");
    assert_eq!(ship_first_order("first", "new").await, "old");
}

#[tokio::test(start_paused = true)]
async fn a_resend_button_works_again_only_with_a_short_retention() {
    #[idempotent(key = user, skip(mails), retention = "10s")]
    async fn briefly(mails: &mut u32, user: u32) -> Result<(), Error> {
        *mails += 1;
        Ok(())
    }
    #[idempotent(key = user, skip(mails))]
    async fn for_a_day(mails: &mut u32, user: u32) -> Result<(), Error> {
        *mails += 1;
        Ok(())
    }
    idem::test_engine!();
    let mut short = 0;
    let mut default = 0;
    // Two double clicks.
    for pause in [1, 60, 1, 0] {
        briefly(&mut short, 7).await.unwrap();
        for_a_day(&mut default, 7).await.unwrap();
        tokio::time::sleep(Duration::from_secs(pause)).await;
    }
    assert_eq!(short, 2);
    assert_eq!(default, 1);
}

#[tokio::test]
async fn a_failed_mail_is_sent_by_the_next_click_only_if_the_body_returns_its_error() {
    /// Fails the first time.
    fn mail(tries: &mut u32) -> anyhow::Result<()> {
        *tries += 1;
        anyhow::ensure!(*tries > 1, "SMTP is down");
        Ok(())
    }
    #[idempotent(key = user, skip(tries))]
    async fn returns(tries: &mut u32, user: u32) -> anyhow::Result<()> {
        mail(tries)
    }
    #[idempotent(key = user, skip(tries))]
    async fn discards(tries: &mut u32, user: u32) -> anyhow::Result<()> {
        let _ = mail(tries);
        Ok(())
    }
    idem::test_engine!();
    let mut returned = 0;
    let mut discarded = 0;
    for click in 0..3 {
        assert_eq!(returns(&mut returned, 7).await.is_ok(), click > 0);
        discards(&mut discarded, 7).await.unwrap();
    }
    assert_eq!(returned, 2, "one failure and one mail");
    assert_eq!(discarded, 1, "only the failure");
}
