//! An outbox in Postgres that is relayed to Redis Streams, and the check of its messages.

use std::collections::{BTreeMap, HashMap, HashSet};

use rand::RngExt;
use sqlx::{AssertSqlSafe, Executor};

use super::postgres::Postgres;
use super::single::Single;
use super::{Deployment, Round, wait_for};
use crate::check::{Anomaly, Finding, History};
use crate::error::Error;
use crate::fault::{Harm, Kind, Reach};
use crate::shipping::{ACCOUNTS, SCHEMA, STREAM};

const UNPUBLISHED: &str = "SELECT convert_from(payload, 'UTF8') FROM idem_outbox";

pub(crate) struct Outbox {
    postgres: Postgres,
    /// It has an AOF, so no fault can explain a lost message.
    redis: Single,
}

impl Outbox {
    pub(crate) fn start() -> Result<Self, Error> {
        let postgres = Postgres::start(true)?;
        postgres.with_connection(async |connection| {
            connection.execute(idem::queue::outbox::SCHEMA).await?;
            Ok(connection.execute(SCHEMA).await?)
        })?;
        Ok(Self { postgres, redis: Single::start(true)? })
    }

    fn keys(&self, sql: &str) -> Result<Vec<u32>, Error> {
        let query = sqlx::query_scalar::<_, String>(AssertSqlSafe(sql));
        let keys = self.postgres.with_connection(async |connection| Ok(query.fetch_all(connection).await?))?;
        keys.iter().map(|key| Ok(serde_json::from_str(key)?)).collect()
    }

    fn published(&self) -> Result<Vec<u32>, Error> {
        let mut redis = redis::Client::open(self.redis.urls(0).remove(0))?;
        let entries: Vec<(String, Vec<String>)> = redis::cmd("XRANGE").arg((STREAM, "-", "+")).query(&mut redis)?;
        entries.iter().map(|(_, fields)| Ok(serde_json::from_str(&fields[1])?)).collect()
    }
}

impl Deployment for Outbox {
    fn urls(&self, worker: usize) -> Vec<String> {
        [self.postgres.urls(worker), self.redis.urls(worker)].concat()
    }

    fn faults(&self) -> Vec<Kind> {
        self.redis.faults()
    }

    fn inject(&mut self, kind: Kind, round: Round<'_>) -> Result<(Reach, Harm), Error> {
        if self.postgres.faults().contains(&kind) && round.rng.random() {
            self.postgres.inject(kind, round)
        } else {
            self.redis.inject(kind, round)
        }
    }

    fn audit(&self) -> Result<Vec<Finding>, Error> {
        let pending = format!("SELECT key FROM orders EXCEPT SELECT key FROM shipments UNION {UNPUBLISHED}");
        // After a timeout, the check reports the keys that are stuck.
        let _ = wait_for("the last shipment", || self.keys(&pending).is_ok_and(|keys| keys.is_empty()));
        let orders = self.keys("SELECT key FROM orders ORDER BY position")?;
        let unpublished = self.keys(UNPUBLISHED)?;
        Ok(check(&orders, &unpublished, &self.published()?, &self.keys("SELECT key FROM shipments")?))
    }

    fn annotate(&self, history: &mut History) -> Result<(), Error> {
        self.postgres.annotate(history)
    }
}

/// Compares the committed `orders` with the stream and the shipments. The stream may contain duplicates.
fn check(orders: &[u32], unpublished: &[u32], published: &[u32], shipments: &[u32]) -> Vec<Finding> {
    let mut first_copies = BTreeMap::new();
    for (position, key) in published.iter().enumerate() {
        first_copies.entry(*key).or_insert(position);
    }
    let mut found = Vec::new();
    let mut shipped = HashSet::new();
    let mut previous = HashMap::new();
    found.extend(shipments.iter().filter(|&&key| !shipped.insert(key)).map(|&key| (key, Anomaly::RepeatedMessage)));
    for &key in orders {
        let position = first_copies.remove(&key);
        if position.is_some_and(|position| previous.insert(key % ACCOUNTS, position) > Some(position)) {
            found.push((key, Anomaly::Reordered));
        }
        if unpublished.contains(&key) || (position.is_some() && !shipped.contains(&key)) {
            found.push((key, Anomaly::NoRecovery));
        } else if position.is_none() {
            found.push((key, Anomaly::LostMessage));
        }
    }
    found.extend(first_copies.into_keys().map(|key| (key, Anomaly::UncommittedMessage)));
    found.into_iter().map(|(key, anomaly)| Finding { key, anomaly, cause: None }).collect()
}

#[cfg(test)]
mod tests {
    use super::{Anomaly, check};

    #[test]
    fn the_check_reports_each_anomaly_but_accepts_duplicates_and_interleaved_accounts() {
        let all = [0, 1, 8];
        let found = |unpublished: &[u32], published: &[u32], shipments: &[u32]| -> Vec<_> {
            check(&all, unpublished, published, shipments).iter().map(|found| (found.key, found.anomaly)).collect()
        };
        assert_eq!(found(&[], &[1, 0, 8, 0], &all), []);
        assert_eq!(found(&[], &[8, 0, 1, 8], &all), [(8, Anomaly::Reordered)]);
        assert_eq!(found(&[], &[0, 8], &[0, 8]), [(1, Anomaly::LostMessage)]);
        assert_eq!(found(&[1], &[0, 8], &[0]), [(1, Anomaly::NoRecovery), (8, Anomaly::NoRecovery)]);
        assert_eq!(found(&[], &all, &[0, 1, 8, 1]), [(1, Anomaly::RepeatedMessage)]);
        assert_eq!(found(&[], &[0, 1, 8, 2], &all), [(2, Anomaly::UncommittedMessage)]);
    }
}
