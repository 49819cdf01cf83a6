//! Builds the engine for a phase, and handles batches until standard input closes.

use std::time::Duration;

use futures_util::future::join_all;
use idem::postgres::PostgresStore;
use idem::{Engine, Fallback, Policy, RedisStore};
use sqlx::PgPool;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::orders::{self, REPORT};
use crate::protocol::{Batch, Config, Entry, Migration, Phase};
use crate::{handlers, http, nested, streams};

fn engine(config: &Config, pool: Option<&PgPool>) -> Engine {
    let redis = || RedisStore::from_url(&config.redis).expect("a URL");
    let builder = if config.entry == Entry::Tx {
        Engine::transactions_only()
    } else if config.migration == Migration::Move && config.phase != Phase::Before {
        let store = PostgresStore::new(pool.expect("Postgres"));
        Engine::builder(if config.group_commit { store.group_commit() } else { store })
    } else {
        Engine::builder(redis())
    };
    let fallback = || match config.migration {
        Migration::Rename if config.entry == Entry::Tx => Fallback::new().renamed("tx.pay", "tx.charge"),
        Migration::Rename => Fallback::new().renamed("pay", "charge"),
        Migration::Move => Fallback::new().store(redis()),
    };
    let builder = match config.phase {
        Phase::Before | Phase::After => builder,
        Phase::Overlap => builder.fallback(fallback().overlap()),
        Phase::Switched => builder.fallback(fallback()),
    };
    // The lease outlasts the test, so an abandoned claim is a stall and never a takeover.
    let policy = Policy::new().lease(Duration::from_mins(10));
    builder.policy(policy).store_timeout(Duration::from_secs(30)).build().expect("an engine")
}

async fn handle(config: &Config, engine: &Engine, pool: Option<&PgPool>, batch: &Batch) {
    let is_renamed = config.migration == Migration::Rename && config.phase != Phase::Before;
    let all = batch.orders.iter();
    match config.entry {
        Entry::Streams => streams::handle(&config.redis, is_renamed, batch).await.expect("the consumer runs"),
        Entry::Http(layers) => drop(join_all(all.map(|&order| http::call(engine, layers, order, batch))).await),
        Entry::SecondEngine => {
            drop(join_all(all.map(|&order| handlers::behind_layer(engine, order, batch.fails))).await)
        }
        Entry::ClientKey => drop(join_all(all.map(|&order| handlers::with_client_key(order, batch.fails))).await),
        Entry::Nested => {
            drop(join_all(all.map(|&order| nested::call(pool.expect("Postgres"), order, batch.fails))).await)
        }
        Entry::Function | Entry::Tx => {
            let pool = pool.filter(|_| config.entry == Entry::Tx);
            join_all(all.map(|&order| orders::call(pool, is_renamed, order, batch.fails))).await;
        }
    }
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut read = async || lines.next_line().await.expect("standard input");
    let config: Config = serde_json::from_str(&read().await.expect("a line")).expect("a configuration");
    let pool = config.postgres.as_ref().map(|url| PgPool::connect_lazy(url).expect("a URL"));
    if let Some(pool) = &pool {
        sqlx::raw_sql(idem::postgres::SCHEMA).execute(pool).await.expect("a valid schema");
    }
    let engine = engine(&config, pool.as_ref());
    loop {
        println!("{}", serde_json::to_string(&REPORT.take()).expect("JSON"));
        let Some(line) = read().await else { return };
        let batch = serde_json::from_str(&line).expect("a batch");
        let handling = idem::with_engine(engine.clone(), Box::pin(handle(&config, &engine, pool.as_ref(), &batch)));
        tokio::time::timeout(Duration::from_mins(2), handling).await.expect("the batch stalled");
    }
}
