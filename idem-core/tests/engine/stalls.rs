//! Calls on a store that stalls, and sheds the requests that wait for it.

use std::time::Duration;

use idem_core::{Engine, ErrorKind, Fallback, MemoryStore, Policy, StoreErrorKind};
use tokio::time::{Instant, sleep};

use crate::support::scripted::Scripted;
use crate::support::server::{FAILS_OPEN, SECOND, burst, ran_once, results};

/// Returns an engine on `store`, or one that is moving away from it.
fn engine(store: &Scripted, policy: Policy, is_moving: bool) -> Engine {
    let builder = if is_moving {
        Engine::builder(MemoryStore::new()).fallback(Fallback::new().store(store.clone()))
    } else {
        Engine::builder(store.clone())
    };
    builder.policy(policy).build().expect("an engine")
}

#[tokio::test(start_paused = true)]
async fn a_stall_shorter_than_the_store_timeout_fails_no_replay() {
    for (millis, is_moving) in [(600, false), (900, false), (600, true), (900, true)] {
        let store = Scripted::default();
        let first = burst(&engine(&store, Policy::new(), false), 0..300, Duration::ZERO);
        assert!(results(first).await.iter().all(ran_once));

        // So many duplicates arrive during the stall that some of them have to queue.
        let engine = engine(&store, FAILS_OPEN, is_moving);
        store.stall(Duration::from_millis(millis));
        let mut duplicates = Vec::new();
        for key in 0..300 {
            duplicates.extend(burst(&engine, key..key + 1, Duration::ZERO));
            sleep(Duration::from_millis(3)).await;
        }
        let replays = results(duplicates).await.into_iter().flatten().filter(idem_core::Outcome::is_replayed);
        assert_eq!(replays.count(), 300, "{millis} ms, {is_moving}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_store_fails_a_burst_in_about_one_timeout() {
    for is_moving in [false, true] {
        let store = Scripted::default();
        store.stall(3600 * SECOND);
        let began = Instant::now();
        let results = results(burst(&engine(&store, Policy::new(), is_moving), 0..1000, Duration::ZERO)).await;
        let unsent = ErrorKind::Store(StoreErrorKind::Unavailable);
        assert!(results.iter().all(|result| result.as_ref().is_err_and(|error| error.kind() == unsent)));
        assert!((SECOND..SECOND * 11 / 10).contains(&began.elapsed()), "{:?}", began.elapsed());
    }
}
