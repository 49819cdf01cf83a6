//! The number of a key in doubt lasts for as long as its call is blocked.

use std::future::pending;
use std::time::Duration;

use idem_core::{Attempt, Engine, Errors, OnCrash, Policy, ProviderReply};
use tokio::time::{sleep, timeout};

use super::{LABEL, PayError, decline, fail, identity, key, pay, payment, recover, reject, send};

const DAY: Duration = Duration::from_hours(24);

/// Sends a request that is never answered, or one that succeeds.
async fn request(attempt: &Attempt, is_answered: bool) -> Result<(), PayError> {
    let respond = async |_| if is_answered { Ok(()) } else { pending().await };
    attempt.with_stable_provider_key(LABEL, respond, |_| ProviderReply::Unknown).await
}

async fn records(engine: &Engine) -> usize {
    let mut listing = engine.list(None);
    let mut count = 0;
    while let Some(page) = listing.next_page().await.expect("a page") {
        count += page.len();
    }
    count
}

#[tokio::test(start_paused = true)]
async fn a_late_lookup_receives_the_key_that_was_sent() {
    for fault in ["crash", "error", "unknown"] {
        let engine = Engine::in_memory();
        assert_eq!(decline(&engine).await, Ok(key(0)));
        let call = payment(&engine);
        match fault {
            "crash" => _ = timeout(DAY / 24, call.at_most_once().run(async |it| request(&it, false).await)).await,
            "error" => _ = pay(call.at_most_once(), PayError::TimedOut).await,
            _ => {
                _ = call
                    .errors(Errors::new().unknown(|_| true))
                    .run(async |it| send(&it, PayError::TimedOut).await)
                    .await;
            }
        }
        sleep(DAY * 100).await;
        assert_eq!(engine.provider_key(&identity("pay"), LABEL).await, Ok(key(1)), "{fault}");
        assert_eq!(recover(&engine).await[0], key(1), "{fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_counter_expires_once_no_request_is_in_doubt() {
    for ending in ["success", "decline", "error", "expiry"] {
        let engine = Engine::in_memory();
        assert_eq!(decline(&engine).await, Ok(key(0)));
        let under = |policy| engine.operation("pay").policy(policy).key("order");
        match ending {
            "success" => _ = payment(&engine).at_most_once().run(async |it| request(&it, true).await).await,
            "decline" => _ = decline(&engine).await,
            "error" => _ = pay(under(Policy::new().on_crash(OnCrash::Refuse)), PayError::TimedOut).await,
            _ => _ = pay(under(Policy::new().at_most_once().expire_unresolved()), PayError::TimedOut).await,
        }
        sleep(DAY * 13).await;
        assert_eq!(records(&engine).await, 1, "{ending}");
        sleep(DAY * 2).await;
        assert_eq!(records(&engine).await, 0, "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_finding_outlasts_the_record_that_it_frees() {
    let engine = Engine::builder(idem_core::MemoryStore::new()).policy(Policy::new().retention(DAY * 30));
    let engine = engine.build().expect("an engine");
    assert_eq!(fail(&engine).await, Ok(key(0)));
    sleep(DAY * 100).await;
    reject(&engine).await;
    for (days, expected) in [(29, 2), (2, 1), (7, 0)] {
        sleep(DAY * days).await;
        assert_eq!(records(&engine).await, expected);
    }
}
