//! `PostgresStore` with and without group commit, and the cost of `tx`.

pub(crate) mod burst;
mod pools;
mod throughput;
mod transactions;

use std::fmt;

use idem::postgres::SCHEMA;
use serde::Serialize;
use test_support::{Postgres, Proxy};
use tokio::runtime::Runtime;

use self::burst::Bursts;
use self::pools::Pools;
use self::throughput::Throughput;
use self::transactions::Transactions;
use crate::failure::Failure;
use crate::plan::Plan;

const SCHEMA_2: &str = include_str!("../../../tests/compat/fixtures/2922253/schema.sql");

/// `keys` is the table of the hand-written code.
const TABLES: &str = r#"
    CREATE TABLE payments (id bigserial PRIMARY KEY, cents bigint);
    CREATE TABLE keys (key text COLLATE "C" PRIMARY KEY, result text, expires_at timestamptz NOT NULL);
    CREATE INDEX ON keys (expires_at)"#;
const CLAIM: &str = "INSERT INTO keys VALUES ($1, NULL, now() + interval '1 day') ON CONFLICT DO NOTHING";
const COMPLETE: &str = "UPDATE keys SET result = $2 WHERE key = $1";
const READ: &str = "SELECT result FROM keys WHERE key = $1";

#[derive(Serialize)]
pub(crate) struct Report {
    store: Throughput,
    transactions: Transactions,
    bursts: Bursts,
    pools: Pools,
}

pub(crate) fn measure(runtime: &Runtime, plan: Plan) -> Result<Report, Failure> {
    let server = Postgres::start(&["fsync=on"])?;
    server.psql(SCHEMA)?;
    server.psql(TABLES)?;
    server.psql(&format!("CREATE SCHEMA previous; SET search_path = previous; {SCHEMA_2}"))?;
    let proxy = Proxy::start(server.port())?;
    let far = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());
    runtime.block_on(async {
        Ok(Report {
            store: throughput::measure(&server.url(), &proxy, &far, plan).await?,
            transactions: transactions::measure(&proxy, &far, 20 * plan.rounds).await?,
            bursts: burst::measure(&server, &proxy, &far).await?,
            // This comes last, because its large results leave the server with much to write.
            pools: pools::measure(&server.url(), &proxy, &far, plan).await?,
        })
    })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}\n{}\n{}", self.store, self.transactions, self.pools, self.bursts)
    }
}
