//! The engine's store, and the ways in which it loses records.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use idem::postgres::PostgresStore;
use idem::{Engine, Policy, RedisStore};
use sqlx::PgPool;
use test_support::RedisServer;

use crate::shop::Shop;

pub(crate) enum Store {
    Postgres(PgPool),
    Redis(RedisServer),
}

/// What a store held at one moment. The default is an empty store.
#[derive(Default)]
pub(crate) struct Mark {
    /// Postgres's records, as JSON.
    records: Option<String>,
    aof_length: u64,
}

impl Store {
    pub(crate) fn engine(&self, policy: Policy) -> Engine {
        let builder = match self {
            Self::Postgres(db) => Engine::builder(PostgresStore::new(db)),
            Self::Redis(server) => Engine::builder(RedisStore::from_url(&server.url()).unwrap()),
        };
        builder.policy(policy).store_timeout(Duration::from_secs(20)).build().unwrap()
    }
}

impl Shop {
    pub(crate) async fn mark(&self) -> Mark {
        match &self.store {
            Store::Postgres(_) => {
                let query = "SELECT coalesce(json_agg(idem_records), '[]')::text FROM idem_records";
                Mark { records: self.texts(query).await.pop(), ..Mark::default() }
            }
            Store::Redis(server) => Mark { aof_length: fs::metadata(aof(server)).unwrap().len(), ..Mark::default() },
        }
    }

    /// Undoes the store's writes since `mark`, and starts another engine. The orders and their credits remain.
    pub(crate) async fn lose_records_since(&mut self, mark: Mark) {
        match &self.store {
            Store::Postgres(db) => {
                self.run("DELETE FROM idem_records").await;
                let sql =
                    "INSERT INTO idem_records SELECT * FROM json_populate_recordset(NULL::idem_records, $1::json)";
                sqlx::query(sql).bind(mark.records).execute(db).await.unwrap();
            }
            Store::Redis(server) => {
                server.kill().unwrap();
                File::options().write(true).open(aof(server)).unwrap().set_len(mark.aof_length).unwrap();
                server.restart().unwrap();
            }
        }
        self.engine = self.store.engine(Policy::new());
    }
}

/// Returns the file to which `server` appends its writes. Before Redis 7, there is no other.
fn aof(server: &RedisServer) -> PathBuf {
    let names = ["appendonlydir/appendonly.aof.1.incr.aof", "appendonly.aof"];
    names.map(|name| server.dir().join(name)).into_iter().find(|path| path.exists()).expect("an AOF")
}
