//! The manual's key for a webhook that reports several events under one ID.
#![cfg(feature = "macros")]

use idem::{Error, idempotent};

#[idempotent(name = "sms.by_event", key = (message, status), skip_all)]
async fn by_event(recorded: &mut Vec<String>, message: &str, status: &str) -> Result<(), Error> {
    recorded.push(format!("{message} {status}"));
    Ok(())
}

#[idempotent(name = "sms.by_message", key = message, skip_all)]
async fn by_message(recorded: &mut Vec<String>, message: &str, status: &str) -> Result<(), Error> {
    recorded.push(format!("{message} {status}"));
    Ok(())
}

#[tokio::test]
async fn each_status_is_recorded_once_only_if_it_is_part_of_the_key() {
    idem::test_engine!();
    let mut with_status = Vec::new();
    let mut without_status = Vec::new();
    for status in ["queued", "sent", "sent", "delivered", "queued"] {
        by_event(&mut with_status, "m1", status).await.unwrap();
        by_message(&mut without_status, "m1", status).await.unwrap();
    }
    assert_eq!(with_status, ["m1 queued", "m1 sent", "m1 delivered"]);
    assert_eq!(without_status, ["m1 queued"]);
}
