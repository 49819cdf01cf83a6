//! Chooses the rows to publish next.
//!
//! A row must wait while an earlier row with its destination and key is unpublished. The table has no index on those
//! columns, so finding such rows takes a scan. The result of a scan is kept as a *plan*, which lists the ids to
//! publish. One plan serves many *rounds*, each of which is one transaction of the relay.
//!
//! A plan lists each key's rows in order, and every round reads the current state of its rows again. The plan therefore
//! stays valid even if other relays publish in between: a row that is missing has been published, and a row that has
//! been postponed blocks the later rows of its key.

use std::collections::{HashSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use super::rows::{self, OrderKey, Row};
use sqlx::PgConnection;

pub(super) const MAX_ROWS: usize = 100;
const MAX_BYTES: i64 = 1 << 20;
/// A plan that still has rows is replaced after this time, so that it includes the retries that have become due.
const LIFETIME: Duration = Duration::from_secs(1);
/// The pause between scans, as a multiple of a scan's duration.
const SCAN_PAUSE: f64 = 5.0;

/// The fast path, which avoids a scan. Returns the lowest ids, or null if any row has been postponed for a retry. Rows
/// can commit out of id order, so the query always starts at the beginning of the table. While an old snapshot is open,
/// it has to pass every row that has been deleted since then, so it returns enough ids for many rounds.
const FIRST: &str = "
    SELECT CASE WHEN (SELECT max(retry_at) FROM idem_outbox) = '-infinity'
                THEN ARRAY(SELECT id FROM idem_outbox ORDER BY id LIMIT 10000) END";
/// Returns the new rows that nothing blocks, the retries that are due, and the query's own duration. `$1` lists locked
/// rows.
///
/// Retries are ranked by their number of failures, fewest first, and destinations take turns within a rank, so that
/// undeliverable rows don't delay the others. Among equals, the row that became due last goes first. Rows with seven or
/// more failures have reached the longest backoff. They share one rank, in which the row that became due first goes
/// first. Without that cap on the rank, rows that failed throughout an outage would stay behind all other retries and
/// starve.
const SCAN: &str = "
    WITH heads AS MATERIALIZED (
        SELECT DISTINCT ON (key, destination) key, destination, id, retry_at, failures FROM idem_outbox
        WHERE key IS NOT NULL AND (retry_at > '-infinity' OR id = ANY ($1)) ORDER BY key, destination, id
    ), retries AS (
        SELECT o.id, destination, coalesce(h.retry_at, o.retry_at) AS due,
               least(coalesce(h.failures, o.failures), 7) AS rank
        FROM idem_outbox o LEFT JOIN heads h USING (key, destination)
        WHERE o.retry_at > '-infinity' AND h.retry_at IS DISTINCT FROM '-infinity'
    )
    SELECT ARRAY(SELECT o.id FROM idem_outbox o LEFT JOIN heads h USING (key, destination)
                 WHERE o.retry_at = '-infinity' AND (h.id IS NULL OR o.id <= h.id)
                 ORDER BY o.id LIMIT 100000),
           ARRAY(SELECT id FROM retries WHERE due <= now()
                 ORDER BY rank, row_number() OVER (PARTITION BY destination, rank ORDER BY due, id),
                          CASE WHEN rank < 7 THEN due END DESC, due, id
                 LIMIT 100000),
           extract(epoch FROM clock_timestamp() - statement_timestamp())::float8";
/// Disables nested loops. The outbox is usually empty when Postgres analyzes it, so the planner would otherwise choose
/// a quadratic join.
const SCAN_SETTINGS: &str = "SET LOCAL enable_nestloop = off; SET LOCAL jit = off";

/// New rows and retries never share a round, so a row that is known to fail cannot cause new rows to fail with it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    New,
    Retry,
}

#[derive(Default)]
pub(super) struct Plan {
    lanes: [VecDeque<i64>; 2],
    blocked: HashSet<OrderKey>,
    /// Rows that another transaction has locked. The next plan skips the later rows of their keys.
    locked: Vec<i64>,
    created_at: Option<Instant>,
    pause: Duration,
}

impl Plan {
    pub(super) fn has(&self, lane: Lane) -> bool {
        !self.lanes[lane as usize].is_empty()
    }

    /// Replaces the plan if it is exhausted or old. The caller must hold the advisory lock.
    pub(super) async fn refresh(&mut self, tx: &mut PgConnection) -> Result<(), sqlx::Error> {
        let lifetime = if self.has(Lane::New) { self.pause.max(LIFETIME) } else { self.pause };
        if self.created_at.is_some_and(|at| at.elapsed() < lifetime) {
            return Ok(());
        }
        let locked = take(self).locked;
        let first: Option<Vec<i64>> = sqlx::query_scalar(FIRST).persistent(false).fetch_one(&mut *tx).await?;
        let (new, retries, seconds): (_, Vec<i64>, f64) = if let Some(ids) = first.filter(|_| locked.is_empty()) {
            (ids, Vec::new(), 0.0)
        } else {
            sqlx::Executor::execute(&mut *tx, SCAN_SETTINGS).await?;
            sqlx::query_as(SCAN).persistent(false).bind(locked).fetch_one(tx).await?
        };
        self.lanes = [new.into(), retries.into()];
        self.created_at = Some(Instant::now());
        self.pause = Duration::from_secs_f64((seconds * SCAN_PAUSE).clamp(0.0, 60.0));
        Ok(())
    }

    /// Locks and returns the next rows. The caller must delete, [`block`](Self::block) or [`restore`](Self::restore)
    /// each of them, or else discard the plan.
    pub(super) async fn next(
        &mut self,
        tx: &mut PgConnection,
        lane: Lane,
        max: usize,
    ) -> Result<Vec<Row>, sqlx::Error> {
        let queue = &mut self.lanes[lane as usize];
        let ids: Vec<_> = queue.iter().copied().take(max).collect();
        let mut states = rows::states(tx, &ids).await?;
        let mut chosen = Vec::new();
        let mut bytes = 0;
        for id in ids {
            match states.remove(&id) {
                Some(state) if !state.is_due => self.blocked.extend(state.key),
                Some(state) if state.key.as_ref().is_none_or(|key| !self.blocked.contains(key)) => {
                    bytes += state.bytes;
                    if bytes > MAX_BYTES && !chosen.is_empty() {
                        break;
                    }
                    chosen.push((id, state.key));
                }
                _ => {}
            }
            queue.pop_front();
        }
        let mut found = rows::lock(tx, chosen.iter().map(|(id, _)| *id).collect()).await?;
        let mut rows = Vec::new();
        let mut skipped = HashSet::new();
        for (id, key) in chosen {
            if key.as_ref().is_some_and(|key| skipped.contains(key)) {
                continue;
            }
            if let Some(row) = found.remove(&id) {
                rows.push(Row { key, ..row });
            } else {
                self.locked.push(id);
                skipped.extend(key);
            }
        }
        self.blocked.extend(skipped);
        Ok(rows)
    }

    /// Skips the remaining rows of these keys.
    pub(super) fn block(&mut self, keys: HashSet<OrderKey>) {
        self.blocked.extend(keys);
    }

    /// Puts back rows that were not attempted.
    pub(super) fn restore(&mut self, lane: Lane, ids: &[i64]) {
        for &id in ids.iter().rev() {
            self.lanes[lane as usize].push_front(id);
        }
    }
}
