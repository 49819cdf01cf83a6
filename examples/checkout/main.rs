//! A small shop whose orders are charged at most once, whatever fails.
//!
//! ```text
//! cargo run --features axum --example checkout                    # plays some customers
//! cargo run --features axum --example checkout -- 127.0.0.1:3000  # serves until Ctrl-C
//! ```
//!
//! It needs no server. It keeps idem's records in Redis if `REDIS_URL` is set, and its
//! orders in Postgres if `CHECKOUT_DATABASE_URL` is. Use a scratch database, because the
//! example creates tables, and its mock provider forgets their payments when it exits.
//!
//! `README.md` says which files to copy, and explains the design.
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

mod customers;
mod db;
mod error;
mod mailer;
mod memory;
mod payment;
mod postgres;
mod provider;
mod refunds;
mod routes;
mod shop;

use std::time::Duration;

use anyhow::Context as _;
use idem::{Engine, RedisStore};
use tokio::net::TcpListener;

use self::memory::Memory;
use self::postgres::Postgres;
use self::routes::{HOLD, router};
use self::shop::Shop;

const JOB_INTERVAL: Duration = Duration::from_mins(1);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let engine = if let Ok(url) = std::env::var("REDIS_URL") {
        Engine::new(RedisStore::from_url(&url)?)
    } else {
        tracing::warn!("REDIS_URL is not set, so records are in memory and lost on exit");
        Engine::in_memory()
    };
    engine.ready().await?;
    idem::install(engine.clone())?;

    let shop = open_shop().await.context("cannot use CHECKOUT_DATABASE_URL")?;
    if let Some(address) = std::env::args().nth(1) {
        let listener = TcpListener::bind(address).await?;
        println!("listening on {}", listener.local_addr()?);
        // Without a sampler, idem's alerts page for every refund that is in doubt.
        let _sampler = engine.sample(JOB_INTERVAL);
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

async fn open_shop() -> anyhow::Result<Shop> {
    let Some(url) = std::env::var_os("CHECKOUT_DATABASE_URL") else {
        return Ok(Shop::new(Memory::default()));
    };
    let url = url.to_str().context("it is not UTF-8")?;
    // sqlx ignores the scheme.
    let is_postgres = url.starts_with("postgres://") || url.starts_with("postgresql://");
    anyhow::ensure!(is_postgres, "it must start with postgres://");
    Ok(Shop::new(Postgres::connect(url).await?))
}

/// The settling job. It is safe to run in every instance of the shop.
async fn settle_periodically(shop: Shop) {
    loop {
        if let Err(error) = shop.settle_orders(HOLD).await {
            tracing::warn!(%error, "could not list the unsettled orders");
        }
        if let Err(error) = shop.refund_open_returns().await {
            tracing::warn!(%error, "could not list the open returns");
        }
        if let Err(error) = shop.report_open_returns().await {
            tracing::warn!(%error, "could not report the open returns");
        }
        tokio::time::sleep(JOB_INTERVAL).await;
    }
}
