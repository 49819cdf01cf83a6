//! Durability levels during a move between servers.

use idem_core::{Engine, Error, Fallback, OnUnrecorded};
use idem_redis::RedisStore;

use super::{LONG, POLICY, SHORT, engine_at, job, pair, primary, replicated, run};

#[tokio::test]
async fn keys_on_a_standalone_server_continue_after_a_move_to_a_replicated_one() {
    let old = primary();
    let (new, _replica) = pair();
    job(&engine_at(&old.url()), POLICY, "released").run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
    let [old, new] = [&old, &new].map(|server| RedisStore::from_url(&server.url()).unwrap());
    let engine = Engine::builder(new).store_timeout(LONG).fallback(Fallback::new().store(old)).build().unwrap();
    for is_replayed in [false, true] {
        let outcome = run(&engine, replicated(1, SHORT).on_unrecorded(OnUnrecorded::Fail), "released").await.unwrap();
        assert_eq!((outcome.is_replayed(), outcome.is_durable(), outcome.attempt()), (is_replayed, false, 2));
    }
    assert!(run(&engine, replicated(1, LONG), "new").await.unwrap().is_durable());
}
