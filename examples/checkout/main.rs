//! A small shop whose orders are charged at most once, whatever fails.
//!
//! ```text
//! cargo run --features axum --example checkout                    # plays some customers
//! cargo run --features axum --example checkout -- 127.0.0.1:3000  # serves until Ctrl-C
//! ```
//!
//! It needs no server, and uses Redis if `REDIS_URL` is set. Copy `shop.rs` and
//! `refunds.rs`, and replace `db.rs`, `mailer.rs` and `provider.rs` with your own.
//! `docs/payments.md` explains the design.
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

mod customers;
mod db;
mod error;
mod mailer;
mod provider;
mod refunds;
mod routes;
mod shop;

use std::time::Duration;

use idem::{Engine, RedisStore};
use tokio::net::TcpListener;

use self::routes::{HOLD, router};
use self::shop::Shop;

/// After this time, no request of an attempt can still take effect at the provider.
const SETTLING_TIME: Duration = Duration::from_secs(5 * 60);
const JOB_INTERVAL: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let engine = match std::env::var("REDIS_URL") {
        Ok(url) => Engine::new(RedisStore::from_url(&url)?),
        Err(_) => Engine::in_memory(),
    };
    engine.ready().await?;
    idem::install(engine.clone())?;

    let shop = Shop::default();
    if let Some(address) = std::env::args().nth(1) {
        let listener = TcpListener::bind(address).await?;
        println!("listening on {}", listener.local_addr()?);
        tokio::spawn(settle_periodically(shop.clone()));
        let serving = axum::serve(listener, router(shop));
        serving.with_graceful_shutdown(idem::shutdown_signal()?).await?;
    } else {
        customers::play(&shop).await?;
    }
    // This waits for the checkouts whose customers have hung up.
    engine.shutdown(Duration::from_secs(20)).await;
    Ok(())
}

/// The settling job. Every instance of the shop can run it.
async fn settle_periodically(shop: Shop) {
    loop {
        if let Err(error) = shop.settle_orders(HOLD).await {
            tracing::warn!(%error, "could not list the unsettled orders");
        }
        if let Err(error) = shop.settle_refunds(SETTLING_TIME).await {
            tracing::warn!(%error, "could not list the unsettled refunds");
        }
        tokio::time::sleep(JOB_INTERVAL).await;
    }
}
