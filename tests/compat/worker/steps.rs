//! A job that charges an order and then calls a warehouse. Each process makes one attempt, and exits at once.

use std::time::Duration;

use idem::{Engine, Policy, RedisStore, idempotent};

use crate::orders::Failure;

#[idempotent(name = "steps.charge", key = order, at_most_once)]
async fn charge(order: &str) -> Result<(), Failure> {
    print!("charged {order}, ");
    Ok(())
}

#[idempotent(name = "steps.fulfil", key = order, skip(warehouse))]
async fn fulfil(order: &str, warehouse: &str) -> Result<(), Failure> {
    if warehouse == "closed" {
        return Err("the warehouse takes no orders".into());
    }
    charge(order).await?;
    if warehouse == "up" { Ok(()) } else { Err("the warehouse is down".into()) }
}

#[tokio::main]
pub(crate) async fn run(url: &str, order: &str, warehouse: &str) {
    let minutes = std::env::var("RETENTION_MINUTES").map_or(24 * 60, |minutes| minutes.parse().expect("a number"));
    let policy = Policy::new().retention(Duration::from_mins(minutes));
    let builder = Engine::builder(RedisStore::from_url(url).expect("a URL")).policy(policy);
    let engine = builder.store_timeout(Duration::from_secs(30)).build().expect("an engine");
    match idem::with_engine(engine, Box::pin(fulfil(order, warehouse))).await {
        Ok(()) => println!("fulfilled"),
        Err(error) => println!("{}", idem::Error::extract(&*error).map_or("failed", |error| error.kind().as_str())),
    }
}
