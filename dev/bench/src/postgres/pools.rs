//! The throughput of transactions from a pool: with hand-written deduplication, and with both forms of `tx`.

use std::fmt;
use std::time::Duration;

use idem::Engine;
use serde::Serialize;
use sqlx::{PgConnection, PgPool};
use test_support::{Direction, Proxy};

use super::transactions::book;
use super::{CLAIM, COMPLETE, READ};
use crate::deduplicate::Deduplicate;
use crate::effect;
use crate::failure::Failure;
use crate::load::Stop;
use crate::plan::Plan;
use crate::stats::Figures;

/// Fewer than the ten connections of a default pool.
const CALLERS: usize = 8;
const RESULT_BYTES: [usize; 2] = [effect::KEY_BYTES, 100_000];
const DELAY: Duration = Duration::from_millis(2);

#[derive(Serialize)]
pub(super) struct Pools(Vec<Row>);

/// Calls per second.
#[derive(Serialize)]
struct Row {
    is_far: bool,
    is_replay: bool,
    result_bytes: usize,
    by_hand: f64,
    with_pool: f64,
    with_transaction: f64,
}

#[derive(Clone, Copy)]
enum Form {
    ByHand,
    Pool,
    Transaction,
}

#[derive(Clone)]
struct Contender {
    form: Form,
    engine: Engine,
    pool: PgPool,
}

async fn pay(tx: &mut PgConnection, order: &str) -> Result<String, Failure> {
    book(tx).await?;
    Ok(effect::effect(order).await)
}

async fn pay_by_hand(tx: &mut PgConnection, order: &str) -> Result<String, Failure> {
    if sqlx::query(CLAIM).bind(order).execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(sqlx::query_scalar(READ).bind(order).fetch_one(tx).await?);
    }
    let receipt = pay(tx, order).await?;
    sqlx::query(COMPLETE).bind(order).bind(&receipt).execute(tx).await?;
    Ok(receipt)
}

impl Deduplicate for Contender {
    async fn call(&self, order: &str) -> Result<String, Failure> {
        let call = |name| self.engine.operation(name).key(order);
        if let Form::Pool = self.form {
            return call("bench.pool").run_on(&self.pool, async |db, _| pay(db, order).await).await;
        }
        let mut tx = self.pool.begin().await?;
        let receipt = match self.form {
            Form::ByHand => pay_by_hand(&mut tx, order).await?,
            _ => call("bench.transaction").run_in(&mut *tx, async |tx, _| pay(tx, order).await).await?,
        };
        tx.commit().await?;
        Ok(receipt)
    }
}

/// `near` leads straight to the server, and `far` leads through `proxy`.
pub(super) async fn measure(near: &str, proxy: &Proxy, far: &str, plan: Plan) -> Result<Pools, Failure> {
    proxy.delay(Direction::ToClient, DELAY);
    let engine = Engine::transactions_only().build()?;
    let stop = Stop::After(3 * plan.round);
    // The hand-written table still has the keys of the store's rounds.
    let mut round = 1 << 20;
    let mut rows = Vec::new();
    for (is_far, url) in [(false, near), (true, far)] {
        let pool = PgPool::connect(url).await?;
        let contenders = [Form::ByHand, Form::Pool, Form::Transaction].map(|form| Contender {
            form,
            engine: engine.clone(),
            pool: pool.clone(),
        });
        for result_bytes in RESULT_BYTES {
            effect::set_result_bytes(result_bytes);
            round += 1;
            let stored = round;
            let stored_key = move |caller, _| effect::key(stored, caller, 0);
            for contender in &contenders {
                // This opens the connections, and stores the results to replay.
                contender.drive(CALLERS, stop, stored_key).await?;
            }
            for is_replay in [false, true] {
                eprintln!("  far: {is_far}, replays: {is_replay}, result: {result_bytes} bytes");
                let mut figures = contenders.each_ref().map(|_| Figures::new());
                for at in (0..plan.rounds / 4).flat_map(|_| 0..contenders.len()) {
                    round += 1;
                    let key = move |caller, number| {
                        if is_replay { stored_key(caller, number) } else { effect::key(round, caller, number) }
                    };
                    figures[at].add(contenders[at].drive(CALLERS, stop, key).await?, 0.0);
                }
                let [by_hand, with_pool, with_transaction] = figures.map(|figures| figures.summary().per_second);
                rows.push(Row { is_far, is_replay, result_bytes, by_hand, with_pool, with_transaction });
            }
        }
        pool.close().await;
    }
    effect::set_result_bytes(effect::KEY_BYTES);
    Ok(Pools(rows))
}

impl fmt::Display for Pools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Transactions with two inserts, from {CALLERS} callers on a default pool:\n")?;
        writeln!(
            f,
            "| Call | Round trip | Result (bytes) | Hand-written/s | `tx` with the pool | With a transaction |"
        )?;
        writeln!(f, "|---|---|--:|--:|--:|--:|")?;
        for Row { is_far, is_replay, result_bytes, by_hand, with_pool, with_transaction } in &self.0 {
            let call = if *is_replay { "Replay" } else { "First" };
            let round_trip = if *is_far { format!("{DELAY:?}") } else { "Loopback".to_owned() };
            let ratios = format!("{:.2} | {:.2}", with_pool / by_hand, with_transaction / by_hand);
            writeln!(f, "| {call} | {round_trip} | {result_bytes} | {by_hand} | {ratios} |")?;
        }
        Ok(())
    }
}
