//! The manual's background job on a real apalis worker, compared with a handler that returns idem's error.

mod service;

use std::time::Duration;

use test_support::RedisServer;
use tokio::time::sleep;

use crate::service::Service;

const OUTAGE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn only_the_recipe_loses_no_job_in_an_outage() {
    let redis = RedisServer::start().unwrap();
    let mut recipe = Service::new("recipe", &redis).await;
    let mut plain = Service::new("plain", &redis).await;
    recipe.start_worker();
    plain.start_worker();

    redis.kill().unwrap();
    recipe.enqueue(0..20).await;
    plain.enqueue(100..120).await;
    tokio::join!(sleep(OUTAGE), plain.wait_for_a_lost_job());
    redis.restart().unwrap();

    assert_eq!(recipe.finish().await, Vec::from_iter(0..20));
    let delivered = plain.finish().await;
    assert!(delivered.len() < 20, "{delivered:?}");
}

/// Kills a worker during its only job, and returns the orders that the next worker delivers.
async fn crash(handler: &'static str) -> Vec<u64> {
    let redis = RedisServer::start().unwrap();
    let mut service = Service::new(handler, &redis).await;
    service.start_worker();
    service.crash_during(7).await;
    service.start_worker();
    service.finish().await
}

#[tokio::test]
async fn only_the_recipe_finishes_a_job_that_is_redelivered_while_its_lease_lasts() {
    let (recipe, plain) = tokio::join!(crash("recipe"), crash("plain"));
    assert_eq!(recipe, [7]);
    assert!(plain.is_empty(), "{plain:?}");
}
