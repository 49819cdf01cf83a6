//! The throughput of `PostgresStore` with and without group commit, on schemas 3 and 2, and of hand-written SQL.

use std::fmt;
use std::time::Duration;

use idem::Engine;
use idem::postgres::PostgresStore;
use serde::Serialize;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use test_support::{Direction, Proxy};

use super::{CLAIM, COMPLETE, READ};
use crate::deduplicate::Deduplicate;
use crate::effect;
use crate::failure::Failure;
use crate::load::Stop;
use crate::plan::Plan;
use crate::stats::{Figures, Summary};

const CALLERS: [usize; 4] = [1, 8, 32, 256];
const DELAY: Duration = Duration::from_millis(2);

#[derive(Serialize)]
pub(super) struct Throughput(Vec<Row>);

#[derive(Serialize)]
struct Row {
    is_far: bool,
    is_replay: bool,
    callers: usize,
    plain: Summary,
    group_commit: Summary,
    plain_on_schema_2: Summary,
    group_commit_on_schema_2: Summary,
    by_hand: Summary,
}

/// Each has eight connections.
#[derive(Clone)]
enum Contender {
    Idem(Engine),
    ByHand(PgPool),
}

impl Contender {
    fn all(url: &str) -> Result<[Self; 5], Failure> {
        let pool = PgPoolOptions::new().max_connections(8).test_before_acquire(false).connect_lazy(url)?;
        let previous = PgPool::connect_lazy(&format!("{url}?options[search_path]=previous"))?;
        let plain = |pool: &PgPool| Self::Idem(Engine::new(PostgresStore::new(pool)));
        let group_commit = |pool: &PgPool| Self::Idem(Engine::new(PostgresStore::new(pool).group_commit()));
        Ok([plain(&pool), group_commit(&pool), plain(&previous), group_commit(&previous), Self::ByHand(pool)])
    }
}

impl Deduplicate for Contender {
    async fn call(&self, order: &str) -> Result<String, Failure> {
        match self {
            Self::Idem(engine) => {
                let call = engine.operation("bench.store").key(order);
                Ok(call.run(async |_| Ok::<_, idem::Error>(effect::effect(order).await)).await?)
            }
            Self::ByHand(pool) => {
                if sqlx::query(CLAIM).bind(order).execute(pool).await?.rows_affected() == 0 {
                    return Ok(sqlx::query_scalar(READ).bind(order).fetch_one(pool).await?);
                }
                let receipt = effect::effect(order).await;
                sqlx::query(COMPLETE).bind(order).bind(&receipt).execute(pool).await?;
                Ok(receipt)
            }
        }
    }
}

/// `near` leads straight to the server, and `far` leads through `proxy`.
pub(super) async fn measure(near: &str, proxy: &Proxy, far: &str, plan: Plan) -> Result<Throughput, Failure> {
    proxy.delay(Direction::ToClient, DELAY);
    let stored_key = |caller, _| effect::key(0, caller, 0);
    let stop = Stop::After(3 * plan.round);
    let mut round = 0;
    let mut rows = Vec::new();
    for (is_far, url) in [(false, near), (true, far)] {
        let contenders = Contender::all(url)?;
        for contender in &contenders {
            // This opens the connections, and stores the results to replay.
            contender.drive(256, stop, stored_key).await?;
        }
        for (is_replay, callers) in [false, true].into_iter().flat_map(|is_replay| CALLERS.map(|n| (is_replay, n))) {
            eprintln!("  far: {is_far}, replays: {is_replay}, callers: {callers}");
            let mut figures = contenders.each_ref().map(|_| Figures::new());
            for at in (0..plan.rounds / 4).flat_map(|_| 0..contenders.len()) {
                round += 1;
                let measured = if is_replay {
                    contenders[at].drive(callers, stop, stored_key).await?
                } else {
                    contenders[at]
                        .drive(callers, stop, move |caller, number| effect::key(round, caller, number))
                        .await?
                };
                figures[at].add(measured, 0.0);
            }
            let [unbatched, group_commit, plain_on_schema_2, group_commit_on_schema_2, by_hand] =
                figures.map(Figures::summary);
            rows.push(Row {
                is_far,
                is_replay,
                callers,
                plain: unbatched,
                group_commit,
                plain_on_schema_2,
                group_commit_on_schema_2,
                by_hand,
            });
        }
    }
    Ok(Throughput(rows))
}

impl fmt::Display for Throughput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| Call | Round trip | Callers | Hand-written/s | Plain | On schema 2 | Group commit | On schema 2 \
             | p99 of group commit to plain |"
        )?;
        writeln!(f, "|---|---|--:|--:|--:|--:|--:|--:|--:|")?;
        for row in &self.0 {
            let call = if row.is_replay { "Replay" } else { "First" };
            let round_trip = if row.is_far { format!("{DELAY:?}") } else { "Loopback".to_owned() };
            write!(f, "| {call} | {round_trip} | {} | {} |", row.callers, row.by_hand.per_second)?;
            for store in [&row.plain, &row.plain_on_schema_2, &row.group_commit, &row.group_commit_on_schema_2] {
                write!(f, " {:.2} |", store.per_second / row.by_hand.per_second)?;
            }
            writeln!(f, " {:.2} |", row.group_commit.p99_us / row.plain.p99_us)?;
        }
        Ok(())
    }
}
