//! Text that a user or a client has chosen stays on its line in logs and errors.
#![cfg(feature = "macros")]

use idem::{Engine, Error, MemoryStore};

use crate::log::Log;

const FORGERY: &str = "pay\r\n\u{1b}[2J\u{2028}\u{202e}ERROR forged";

/// Checks that `text` has the forgery's words, but none of its effects.
#[track_caller]
fn assert_is_text(text: &str) {
    assert!(text.contains("forged") && !text.contains(['\r', '\n', '\u{1b}', '\u{2028}', '\u{202e}']), "{text:?}");
}

#[tokio::test]
async fn a_name_or_a_readable_key_forges_no_line_through_the_span_or_an_error() {
    let (log, _guard) = Log::start();
    let engine = Engine::builder(MemoryStore::new()).readable_keys().build().unwrap();
    let call = async |cents: u32| {
        let body = async |_| {
            tracing::info!("charging");
            Ok::<_, Error>(())
        };
        engine.operation(FORGERY).key(FORGERY).fingerprint(&cents).run(body).await
    };
    call(1).await.unwrap();
    let mismatch = call(2).await.unwrap_err();
    assert_eq!(mismatch.operation(), FORGERY);
    assert_is_text(&format!("{mismatch} {mismatch:?}"));
    assert_eq!(log.text().lines().count(), 2, "{}", log.text());
    log.text().lines().for_each(assert_is_text);
}

#[tokio::test]
async fn an_error_shows_a_printable_name_as_it_is() {
    let name = r#"Zoë's "注文" \ 1"#;
    let call = Engine::in_memory().operation(name).key("").run(async |_| Ok::<_, Error>(()));
    assert_eq!(call.await.unwrap_err().to_string(), format!("{name}: invalid idempotency key"));
}

#[cfg(feature = "queue")]
#[test]
fn a_brokers_error_forges_no_line() {
    assert_is_text(&idem::queue::QueueError::client(format!("no exchange '{FORGERY}'")).to_string());
}
