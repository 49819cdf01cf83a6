//! `PostgresStore` under overload, and the latency that `tx` adds to a transaction.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use idem::postgres::{PostgresStore, SCHEMA};
use idem::{Engine, ErrorKind};
use serde::Serialize;
use sqlx::{Connection, PgConnection, PgPool};
use test_support::{Direction, Postgres, Proxy};
use tokio::runtime::Runtime;

use crate::failure::Failure;
use crate::load::{Stop, drive, per_second};
use crate::plan::Plan;
use crate::stats::median;

const STORE_DELAY: Duration = Duration::from_millis(5);
const TX_DELAY: Duration = Duration::from_micros(500);

#[derive(Serialize)]
pub(crate) struct Report {
    store: [Load; 2],
    transactions: [Latency; 2],
}

#[derive(Serialize)]
struct Load {
    callers: usize,
    succeeded_per_second: f64,
    failed_per_second: f64,
}

/// Median milliseconds for `BEGIN`, two inserts and `COMMIT`.
#[derive(Serialize)]
struct Latency {
    /// Whether the time includes acquiring the connection from a default pool, which pings it.
    from_pool: bool,
    bare: f64,
    with_idem: f64,
}

pub(crate) fn measure(runtime: &Runtime, plan: Plan) -> Result<Report, Failure> {
    let server = Postgres::start(&[])?;
    server.psql(SCHEMA)?;
    server.psql("CREATE TABLE payments (id bigserial PRIMARY KEY, cents bigint)")?;
    let proxy = Proxy::start(server.port())?;
    runtime.block_on(async {
        let pool = PgPool::connect(&format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port())).await?;
        let engine = Engine::new(PostgresStore::new(&pool));
        let duration = plan.round * u32::try_from(2 * plan.rounds)?;
        proxy.delay(Direction::ToClient, STORE_DELAY);
        // The first round opens the connections.
        load(&engine, 32, duration / 4).await?;
        let store = [load(&engine, 32, duration).await?, load(&engine, 400, duration).await?];
        proxy.delay(Direction::ToClient, TX_DELAY);
        Ok(Report { store, transactions: latencies(&engine, &pool, 20 * plan.rounds).await? })
    })
}

async fn load(engine: &Engine, callers: usize, duration: Duration) -> Result<Load, Failure> {
    let failures = Arc::new(AtomicUsize::new(0));
    let engine = engine.clone();
    let counter = Arc::clone(&failures);
    let call = move |_, _| {
        let call = engine.operation("bench.store").key(&rand::random::<u128>());
        let counter = Arc::clone(&counter);
        async move {
            match call.run(async |_| Ok::<_, idem::Error>(())).await {
                Err(error) if matches!(error.kind(), ErrorKind::Store(_)) => {
                    counter.fetch_add(1, Ordering::Relaxed);
                }
                result => result?,
            }
            Ok(())
        }
    };
    let began = Instant::now();
    let calls = drive(callers, Stop::After(duration), call).await?.took.len();
    let failed = failures.load(Ordering::Relaxed);
    let took = began.elapsed();
    Ok(Load {
        callers,
        succeeded_per_second: per_second(calls - failed, took),
        failed_per_second: per_second(failed, took),
    })
}

async fn latencies(engine: &Engine, pool: &PgPool, samples: usize) -> Result<[Latency; 2], Failure> {
    let mut held_ms = [Vec::new(), Vec::new()];
    let mut pooled_ms = [Vec::new(), Vec::new()];
    for with_idem in [false, true].repeat(samples) {
        let began = Instant::now();
        let mut connection = pool.acquire().await?;
        let acquired = Instant::now();
        let mut tx = connection.begin().await?;
        if with_idem {
            let call = engine.operation("bench.tx").key(&rand::random::<u128>());
            call.run_in(&mut *tx, async |tx, _| book(tx).await).await?;
        } else {
            book(&mut tx).await?;
        }
        tx.commit().await?;
        held_ms[usize::from(with_idem)].push(acquired.elapsed().as_secs_f64() * 1e3);
        pooled_ms[usize::from(with_idem)].push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok([(false, held_ms), (true, pooled_ms)].map(|(from_pool, [bare, with_idem])| Latency {
        from_pool,
        bare: median(&bare),
        with_idem: median(&with_idem),
    }))
}

async fn book(tx: &mut PgConnection) -> Result<(), Failure> {
    for cents in [4200_i64, -4200] {
        sqlx::query("INSERT INTO payments (cents) VALUES ($1)").bind(cents).execute(&mut *tx).await?;
    }
    Ok(())
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "First calls on `PostgresStore::new`, with {STORE_DELAY:?} added to each round trip and fsync off:\n"
        )?;
        writeln!(f, "| Callers | Successful calls/s | Ratio | Failed calls/s |\n|---:|---:|---:|---:|")?;
        for Load { callers, succeeded_per_second, failed_per_second } in &self.store {
            let ratio = succeeded_per_second / self.store[0].succeeded_per_second;
            writeln!(f, "| {callers} | {succeeded_per_second:.0} | {ratio:.2} | {failed_per_second:.0} |")?;
        }
        writeln!(f, "\nMedian time of a transaction with two inserts, with {TX_DELAY:?} added to each round trip:\n")?;
        writeln!(f, "| Measured from | Bare (ms) | With `tx` (ms) | Ratio |\n|---|---:|---:|---:|")?;
        for Latency { from_pool, bare, with_idem } in &self.transactions {
            let start = if *from_pool { "Acquiring a pooled connection" } else { "`BEGIN`" };
            writeln!(f, "| {start} | {bare:.2} | {with_idem:.2} | {:.2} |", with_idem / bare)?;
        }
        Ok(())
    }
}
