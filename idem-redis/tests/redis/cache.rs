//! A cache in front of Redis never brings back a result that its own process has deleted.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use idem_core::conformance::Intent;
use idem_core::protocol::{ClaimReply, Resolution, ResolveReply};
use idem_core::{CachedStore, Store};
use idem_redis::RedisStore;

use crate::servers::server;

#[tokio::test]
async fn forgetting_wins_against_a_replay_in_flight_and_against_cancellation() {
    let server = server();
    let [direct, inner] = [(); 2].map(|()| RedisStore::from_url(&server.url()).unwrap());
    let cached = CachedStore::new(inner, 1 << 20, Duration::from_mins(1));
    direct.ready().await.unwrap();
    cached.ready().await.unwrap();
    // On Redis 6.2, only later claims are a single request.
    cached.claim(&Intent::new().claim()).await.unwrap();
    for is_cancelled in [false, true] {
        let intent = Intent::new();
        let first = intent.claim();
        let duplicate = intent.claim();
        let ClaimReply::Acquired(grant) = direct.claim(&first).await.unwrap() else { panic!("the key is new") };
        let mut complete = intent.complete(&first, grant, "7", true);
        complete.retention = 60_000;
        direct.complete(&complete).await.unwrap();

        // One poll sends a request, and the server executes requests in order.
        let mut replay = pin!(cached.claim(&duplicate));
        assert!(replay.as_mut().now_or_never().is_none());
        let forget = intent.resolve(grant.fence, Resolution::Forget);
        if is_cancelled {
            let mut forgetting = pin!(cached.resolve(&forget));
            assert!(forgetting.as_mut().now_or_never().is_none());
            cached.inspect(&intent.identity).await.unwrap();
        } else {
            assert_eq!(cached.resolve(&forget).await.unwrap(), ResolveReply::Resolved);
        }
        assert!(matches!(replay.await, Ok(ClaimReply::Replay(_))));
        assert!(matches!(cached.claim(&intent.claim()).await, Ok(ClaimReply::Acquired(_))));
    }
}
