//! Pools whose `post_create` hooks select a database.

use deadpool_redis::{Hook, HookError, Manager, Pool};
use idem_core::{Engine, Fallback};
use idem_redis::RedisStore;
use test_support::RedisServer;

use crate::callers::{MAX_WAIT, call};
use crate::denied::assert_denied;
use crate::servers::{has_record, patient, server};

fn selecting(server: &RedisServer, database: u8) -> Pool {
    let select = Hook::async_fn(move |connection, _| {
        Box::pin(
            async move { redis::cmd("SELECT").arg(database).exec_async(connection).await.map_err(HookError::Backend) },
        )
    });
    let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let manager = Manager::new_with_config(server.url(), config).unwrap();
    Pool::builder(manager).max_size(1).post_create(select).build().unwrap()
}

fn with_hooks(pool: &Pool) -> RedisStore {
    RedisStore::builder(pool.clone()).run_pool_hooks().build().unwrap()
}

#[tokio::test]
async fn pools_on_different_databases_share_no_results() {
    let server = server();
    for database in [1, 2] {
        let pool = selecting(&server, database);
        // The store must not inherit the state of a used connection.
        redis::cmd("SELECT").arg(0).exec_async(&mut pool.get().await.unwrap()).await.unwrap();
        let engine = patient(with_hooks(&pool));
        assert!(call(&engine, "k").await.unwrap());
        let _only_slot = pool.get().await.unwrap();
        assert!(!call(&engine, "k").await.unwrap());
    }
    assert!(!has_record(&server, "k"));
}

#[tokio::test]
async fn a_hook_that_the_server_rejects_is_not_an_outage() {
    let server = server();
    assert_denied(&patient(with_hooks(&selecting(&server, 99)))).await;
}

#[tokio::test]
async fn a_skipped_select_fails_at_startup() {
    let server = server();
    let other = selecting(&server, 1);
    patient(RedisStore::new(selecting(&server, 0))).ready().await.unwrap();
    patient(with_hooks(&other)).ready().await.unwrap();

    let engine = patient(RedisStore::new(other.clone()));
    let message = engine.ready().await.unwrap_err().to_string();
    assert!(message.contains("to keep the records") && message.contains("run_pool_hooks"), "{message}");
    // The store remembers the result, so it needs no further connection of the pool.
    let _only_slot = other.get().await.unwrap();
    assert_eq!(engine.preflight().await.unwrap_err().to_string(), message);

    assert!(call(&engine, "k").await.unwrap());
    assert!(!call(&patient(RedisStore::from_url(&server.url()).unwrap()), "k").await.unwrap());
}

#[tokio::test]
async fn a_select_that_the_application_left_on_a_connection_is_accepted() {
    let server = server();
    let pool = selecting(&server, 0);
    redis::cmd("SELECT").arg(5).exec_async(&mut pool.get().await.unwrap()).await.unwrap();
    patient(RedisStore::new(pool)).ready().await.unwrap();
}

#[tokio::test]
async fn migrating_to_the_selected_database_repeats_nothing() {
    let server = server();
    let pool = selecting(&server, 1);
    let old = || Fallback::new().store(RedisStore::new(pool.clone()));
    let [overlap, switch] = [old().overlap(), old()]
        .map(|old| Engine::builder(with_hooks(&pool)).store_timeout(MAX_WAIT).fallback(old).build().unwrap());
    let steps = [patient(RedisStore::new(pool.clone())), overlap, switch, patient(with_hooks(&pool))];
    for step in &steps[1..] {
        step.ready().await.unwrap();
    }
    // Each step's results must be visible to the listed steps.
    for (step, readers) in [0..3, 0..3, 1..4, 1..4].into_iter().enumerate() {
        let key = format!("k{step}");
        assert!(call(&steps[step], &key).await.unwrap());
        assert_eq!(has_record(&server, &key), step < 2);
        for reader in readers {
            assert!(!call(&steps[reader], &key).await.unwrap(), "step {reader} repeated {key}");
        }
    }
}

#[tokio::test]
async fn an_exhausted_pool_does_not_keep_the_store_from_reconnecting() {
    let server = server();
    let pool = selecting(&server, 1);
    let engine = patient(with_hooks(&pool));
    assert!(call(&engine, "k").await.unwrap());
    let _only_slot = pool.get().await.unwrap();
    server.accepts(&["CLIENT", "KILL", "TYPE", "normal"]).unwrap();
    assert!(!call(&engine, "k").await.unwrap());
}
