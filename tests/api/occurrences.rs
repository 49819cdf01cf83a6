//! Actions that rightly happen again. Each scenario also retries every delivery, and runs a key that loses or repeats work.
#![cfg(feature = "macros")]

use std::time::Duration;

use idem::{Error, ErrorKind, idempotent};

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

#[tokio::test(start_paused = true)]
async fn each_reminder_of_two_alertmanagers_pages_once_only_with_half_the_interval() {
    const REPEAT_INTERVAL: Duration = Duration::from_mins(1);

    #[idempotent(key = (alert, status, changed_at), skip_all, retention = "30s")]
    async fn briefly(pages: &mut u32, alert: &str, status: &str, changed_at: u64) -> Result<(), Error> {
        *pages += 1;
        Ok(())
    }
    #[idempotent(key = (alert, status, changed_at), skip_all)]
    async fn for_a_day(pages: &mut u32, alert: &str, status: &str, changed_at: u64) -> Result<(), Error> {
        *pages += 1;
        Ok(())
    }
    idem::test_engine!();
    // The second Alertmanager can be behind the first by any part of the interval.
    for lag in [0, 15, 29, 31, 45, 59].map(Duration::from_secs) {
        let alert = format!("disk {lag:?}");
        let mut short = 0;
        let mut default = 0;
        let mut remind = async |pause| {
            briefly(&mut short, &alert, "firing", 100).await.unwrap();
            for_a_day(&mut default, &alert, "firing", 100).await.unwrap();
            tokio::time::sleep(pause).await;
        };
        for _ in 0..5 {
            remind(lag).await;
            remind(REPEAT_INTERVAL.checked_sub(lag).unwrap()).await;
        }
        // This is the first Alertmanager's sixth notification.
        remind(Duration::ZERO).await;
        assert_eq!(short, 6, "{lag:?}");
        assert_eq!(default, 1, "{lag:?}");
    }
}

#[tokio::test]
async fn an_alert_that_returns_with_the_same_start_pages_each_receiver_only_if_its_key_was_freed() {
    #[idempotent(name = "alerts.freed", scope = receiver, key = ("disk", status, 100), skip_all)]
    async fn freed(pages: &mut Vec<String>, receiver: &str, status: &str) -> Result<(), Error> {
        pages.push(format!("{receiver} {status}"));
        let other = if status == "firing" { "resolved" } else { "firing" };
        let call = idem::Engine::current().operation("alerts.freed").scope(receiver).key(&("disk", other, 100));
        call.forget().await.unwrap();
        Ok(())
    }
    #[idempotent(key = ("disk", status, 100), skip_all)]
    async fn plain(pages: &mut Vec<String>, receiver: &str, status: &str) -> Result<(), Error> {
        pages.push(format!("{receiver} {status}"));
        Ok(())
    }
    idem::test_engine!();
    let mut as_advised = Vec::new();
    let mut by_key_alone = Vec::new();
    for status in ["firing", "resolved", "firing", "resolved"] {
        for receiver in ["ops", "dev", "ops", "dev"] {
            freed(&mut as_advised, receiver, status).await.unwrap();
            plain(&mut by_key_alone, receiver, status).await.unwrap();
        }
    }
    assert_eq!(as_advised, ["ops firing", "dev firing", "ops resolved", "dev resolved"].repeat(2));
    assert_eq!(by_key_alone, ["ops firing", "ops resolved"]);

    let resolved = || idem::Engine::current().operation("alerts.freed").key(&("disk", "resolved", 100));
    assert_eq!(resolved().forget().await, Ok(false));
    assert_eq!(resolved().scope("ops").forget().await, Ok(true));
}

#[tokio::test]
async fn an_event_whose_other_fields_change_is_retried_only_with_skip_all() {
    #[idempotent(key = event, skip_all)]
    async fn by_key(event: u32, _annotation: &str, is_down: bool) -> anyhow::Result<()> {
        anyhow::ensure!(!is_down, "the pager is down");
        Ok(())
    }
    #[idempotent(key = event, skip(is_down))]
    async fn compared(event: u32, annotation: &str, is_down: bool) -> anyhow::Result<()> {
        anyhow::ensure!(!is_down, "the pager is down");
        Ok(())
    }
    idem::test_engine!();
    by_key(1, "91% full", true).await.unwrap_err();
    by_key(1, "92% full", false).await.unwrap();

    compared(1, "91% full", true).await.unwrap_err();
    let error = compared(1, "92% full", false).await.unwrap_err();
    assert_eq!(error.downcast_ref().map(Error::kind), Some(ErrorKind::Mismatch));
}

#[tokio::test]
async fn adding_skip_all_needs_a_new_name_while_old_records_exist() {
    #[idempotent(name = "alerts.page", key = alert, skip_all)]
    async fn same_name(alert: &str, _annotation: &str) -> Result<u32, Error> {
        Ok(2)
    }
    #[idempotent(name = "alerts.notify", key = alert, skip_all)]
    async fn new_name(alert: &str, _annotation: &str) -> Result<u32, Error> {
        Ok(2)
    }
    let engine = idem::Engine::in_memory();
    let old = engine.operation("alerts.page").key("disk").fingerprint(&("disk", "91% full"));
    old.run(async |_| Ok::<_, Error>(1)).await.unwrap();
    idem::with_engine(engine, async {
        assert_eq!(same_name("disk", "91% full").await.unwrap_err().kind(), ErrorKind::Mismatch);
        assert_eq!(new_name("disk", "91% full").await.unwrap(), 2);
    })
    .await;
}

#[tokio::test]
async fn a_mention_that_arrives_as_two_events_is_answered_once_only_with_the_id_of_its_message() {
    #[derive(serde::Serialize)]
    struct Event {
        id: u32,
        kind: &'static str,
        channel: &'static str,
        ts: &'static str,
    }
    #[idempotent(key = (event.channel, event.ts), skip_all)]
    async fn by_message(answers: &mut u32, event: &Event) -> Result<(), Error> {
        *answers += 1;
        Ok(())
    }
    #[idempotent(key = event.id, skip_all)]
    async fn by_event(answers: &mut u32, event: &Event) -> Result<(), Error> {
        *answers += 1;
        Ok(())
    }
    #[idempotent(key = (event.channel, event.ts))]
    async fn without_skip_all(event: &Event) -> Result<(), Error> {
        Ok(())
    }
    #[idempotent(key = (event.channel, event.ts), skip_all)]
    async fn filters_inside(answers: &mut u32, event: &Event) -> Result<(), Error> {
        *answers += u32::from(event.kind == "app_mention");
        Ok(())
    }
    idem::test_engine!();
    let mut with_message_id = 0;
    let mut with_event_id = 0;
    let mut filtered_late = 0;
    // Three messages, of which two share a channel and two a timestamp.
    for (id, channel, ts) in [(10, "C1", "1.01"), (20, "C1", "1.02"), (30, "C2", "1.01")] {
        let message = Event { id, kind: "message", channel, ts };
        let mention = Event { id: id + 1, kind: "app_mention", channel, ts };
        for event in [&message, &mention, &message, &mention] {
            by_message(&mut with_message_id, event).await.unwrap();
            by_event(&mut with_event_id, event).await.unwrap();
            filters_inside(&mut filtered_late, event).await.unwrap();
        }
        without_skip_all(&message).await.unwrap();
        assert_eq!(without_skip_all(&mention).await.unwrap_err().kind(), ErrorKind::Mismatch);
    }
    assert_eq!(with_message_id, 3);
    assert_eq!(with_event_id, 6);
    assert_eq!(filtered_late, 0);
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

#[tokio::test(start_paused = true)]
async fn a_daily_job_bills_a_month_once_only_with_a_longer_retention() {
    #[idempotent(key = (account, month), skip(bills), retention = "35d")]
    async fn for_a_month(bills: &mut u32, account: u32, month: &str) -> Result<(), Error> {
        *bills += 1;
        Ok(())
    }
    #[idempotent(key = (account, month), skip(bills))]
    async fn for_a_day(bills: &mut u32, account: u32, month: &str) -> Result<(), Error> {
        *bills += 1;
        Ok(())
    }
    idem::test_engine!();
    let mut long = 0;
    let mut default = 0;
    for _ in 0..31 {
        for_a_month(&mut long, 7, "2027-01").await.unwrap();
        for_a_day(&mut default, 7, "2027-01").await.unwrap();
        tokio::time::sleep(Duration::from_secs(86_401)).await;
    }
    assert_eq!(long, 1);
    assert_eq!(default, 31);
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
