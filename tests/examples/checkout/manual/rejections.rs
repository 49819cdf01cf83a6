//! Recording that a payment did not happen.

use idem::admin::{InspectReply, Key, ResolveReply, Status};
use idem::{Engine, Error, ErrorKind, Fallback, Fence, Identity, ProviderReply, RedisStore};
use test_support::RedisServer;

const LABEL: &str = "production/charge";

fn identity(order: &str) -> Identity {
    Identity::new("pay", None, &Key::of(order).expect("a key"))
}

/// Makes a call whose request fails with a 500, and returns the suffix of the key that it sent.
async fn fail(engine: &Engine, order: &str, cents: u64, at_most_once: bool) -> Result<String, ErrorKind> {
    let mut call = engine.operation("pay").key(order).fingerprint(&cents);
    if at_most_once {
        call = call.at_most_once();
    }
    let mut suffix = String::new();
    let body = async |attempt: idem::Attempt| {
        let request = |key: String| {
            suffix = key.replace(&attempt.downstream_key(LABEL), "");
            async { Err::<(), Option<Error>>(None) }
        };
        attempt.with_stable_provider_key(LABEL, request, |_| ProviderReply::Failed).await
    };
    match call.run(body).await {
        Err(Some(error)) => Err(error.kind()),
        _ => Ok(suffix),
    }
}

async fn fence(engine: &Engine, order: &str) -> Fence {
    match engine.inspect(&identity(order)).await {
        Ok(InspectReply::Known(known)) => known.fence,
        other => panic!("{other:?}"),
    }
}

async fn reject(engine: &Engine, order: &str, fence: Fence) -> ResolveReply {
    engine.resolve(&identity(order), fence).rejected().await.expect("a reply")
}

async fn check_rejections(engine: &Engine) {
    // The record is unknown with `at_most_once`, and released but bound to its arguments without.
    for (order, at_most_once) in [("unknown", true), ("released", false)] {
        assert_eq!(fail(engine, order, 4200, at_most_once).await.as_deref(), Ok(""));
        assert_eq!(fail(engine, order, 3900, at_most_once).await, Err(ErrorKind::Mismatch));
        let first = fence(engine, order).await;
        for _ in 0..2 {
            assert_eq!(reject(engine, order, first).await, ResolveReply::Resolved);
        }
        assert_eq!(fail(engine, order, 3900, at_most_once).await.as_deref(), Ok("-1"));

        // The second attempt is in doubt, so neither a stale finding nor `run_again` nor `forget` changes its key.
        assert_eq!(reject(engine, order, first).await, ResolveReply::Changed);
        let second = fence(engine, order).await;
        assert_eq!(engine.resolve(&identity(order), second).run_again().await, Ok(ResolveReply::Resolved));
        assert_eq!(fail(engine, order, 3900, false).await.as_deref(), Ok("-1"));
        assert_eq!(engine.operation("pay").key(order).forget().await, Ok(true));
        assert_eq!(fail(engine, order, 3800, at_most_once).await.as_deref(), Ok("-1"));

        assert_eq!(reject(engine, order, fence(engine, order).await).await, ResolveReply::Resolved);
        assert_eq!(fail(engine, order, 3700, at_most_once).await.as_deref(), Ok("-2"));
        assert!(engine.provider_key(&identity(order), LABEL).await.expect("a key").ends_with("-2"));
    }
}

#[tokio::test]
async fn a_rejection_frees_the_arguments_and_changes_the_provider_key_once() {
    check_rejections(&Engine::in_memory()).await;
    let server = RedisServer::start().unwrap();
    check_rejections(&super::engine_on(RedisStore::from_url(&server.url()).unwrap())).await;
}

#[tokio::test]
async fn a_rejection_works_on_postgres() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    let pool = sqlx::PgPool::connect_lazy(&server.url()).unwrap();
    check_rejections(&super::engine_on(idem::postgres::PostgresStore::new(&pool))).await;
}

#[tokio::test]
async fn a_rejection_works_during_a_migration() {
    let old = || Fallback::new().store(idem::MemoryStore::new());
    for fallback in [old().overlap(), old()] {
        check_rejections(&Engine::builder(idem::MemoryStore::new()).fallback(fallback).build().unwrap()).await;
    }
}

#[tokio::test]
async fn a_lost_record_does_not_change_the_provider_key() {
    let server = RedisServer::start().unwrap();
    let engine = super::engine_on(RedisStore::from_url(&server.url()).unwrap());
    let lose_record = || server.command(&["DEL", "idem:{pay::a}"]).unwrap().int();
    assert_eq!(fail(&engine, "a", 1, true).await.as_deref(), Ok(""));
    let lost = fence(&engine, "a").await;
    assert_eq!(lose_record(), Some(1));
    assert_eq!(reject(&engine, "a", lost).await, ResolveReply::Absent);
    assert_eq!(fail(&engine, "a", 1, true).await.as_deref(), Ok(""));

    assert_eq!(reject(&engine, "a", fence(&engine, "a").await).await, ResolveReply::Resolved);
    for _ in 0..2 {
        assert_eq!(lose_record(), Some(1));
        assert_eq!(fail(&engine, "a", 1, true).await.as_deref(), Ok("-1"));
    }
}

#[tokio::test]
async fn a_running_or_finished_attempt_cannot_be_rejected() {
    let engine = Engine::in_memory();
    let call = engine.operation("pay").key("a").run(async |attempt| {
        assert_eq!(reject(&engine, "a", attempt.fence()).await, ResolveReply::Running);
        Ok::<_, Error>(())
    });
    call.await.unwrap();
    assert_eq!(reject(&engine, "a", fence(&engine, "a").await).await, ResolveReply::Changed);
    let reply = engine.inspect(&identity("a")).await;
    assert!(matches!(reply, Ok(InspectReply::Known(known)) if known.status == Status::Completed));
}
