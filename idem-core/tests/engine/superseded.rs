//! The log of a body that finishes after another call has taken over.

use std::time::Duration;

use idem_core::{Call, Engine, Error, ErrorKind, Errors, Policy};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::Level;

use crate::support::traced::Traced;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
enum PayError {
    #[error("declined")]
    Declined,
    #[error(transparent)]
    #[serde(skip)]
    Idem(#[from] Error),
}

/// Returns a call whose lease is not renewed, and ends after three seconds.
fn call(engine: &Engine) -> Call {
    let policy = Policy::new().lease(SECOND * 3).max_run(Duration::ZERO).never_cancel();
    engine.operation("pay").policy(policy).key("k")
}

/// Returns the warnings about a second run that are logged when `slow` is superseded after four seconds.
async fn warnings(engine: &Engine, slow: impl Future<Output = Result<u32, PayError>>) -> Vec<String> {
    let (traced, _tracing) = Traced::begin();
    let successor = async {
        sleep(SECOND * 4).await;
        call(engine).recover(async || Ok(None)).at_once().run(async |_| Ok::<_, Error>(2)).await
    };
    let (slow, successor) = tokio::join!(slow, successor);
    assert_eq!(successor, Ok(2));
    assert!(matches!(&slow, Err(PayError::Idem(error)) if error.kind() == ErrorKind::LeaseLost), "{slow:?}");
    let seen = traced.seen();
    let warnings = seen.events.iter().filter(|(level, _)| *level == Level::WARN);
    warnings.map(|(_, fields)| fields["message"].clone()).filter(|message| message.contains("twice")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_success_is_logged_as_a_possible_repeat() {
    // The first body learns of the takeover when it stores its result, and the second from a renewal.
    for time in [SECOND * 4 + SECOND / 1000, SECOND * 20] {
        let engine = Engine::in_memory();
        let slow = call(&engine).run(async |_| {
            sleep(time).await;
            Ok(1)
        });
        let expected = "the body succeeded after it was superseded, so its side effect may have happened twice";
        assert_eq!(warnings(&engine, slow).await, [expected], "{time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stored_error_is_not_logged() {
    let engine = Engine::in_memory();
    let slow = call(&engine).errors(Errors::new().keep(|_| true)).run(async |_| {
        sleep(SECOND * 4 + SECOND / 1000).await;
        Err(PayError::Declined)
    });
    assert_eq!(warnings(&engine, slow).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn the_result_of_a_lookup_is_not_logged() {
    let engine = Engine::in_memory();
    call(&engine).at_most_once().run(async |_| Err::<u32, _>(PayError::Declined)).await.unwrap_err();
    let look_up = async || {
        sleep(SECOND * 4 + SECOND / 1000).await;
        Ok(Some(1))
    };
    let slow = call(&engine).recover(look_up).at_once().run(async |_| Ok(1));
    assert_eq!(warnings(&engine, slow).await, [""; 0]);
}
