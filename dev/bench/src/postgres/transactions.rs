//! The time of a transaction with two inserts: bare, with hand-written deduplication, and with `tx`.

use std::fmt;
use std::time::{Duration, Instant};

use idem::Engine;
use serde::Serialize;
use sqlx::{Connection, PgConnection, PgPool};
use test_support::{Direction, Proxy};

use super::{CLAIM, COMPLETE};
use crate::failure::Failure;
use crate::stats::median;

const DELAY: Duration = Duration::from_micros(500);

#[derive(Serialize)]
pub(super) struct Transactions([Latency; 2]);

/// Median milliseconds for `BEGIN`, two inserts and `COMMIT`.
#[derive(Serialize)]
struct Latency {
    /// Whether the time includes acquiring the connection from a default pool, which pings it.
    from_pool: bool,
    bare: f64,
    by_hand: f64,
    with_idem: f64,
}

#[derive(Clone, Copy)]
enum Kind {
    Bare,
    ByHand,
    WithIdem,
}

/// `url` leads through `proxy`.
pub(super) async fn measure(proxy: &Proxy, url: &str, samples: usize) -> Result<Transactions, Failure> {
    proxy.delay(Direction::ToClient, DELAY);
    let pool = PgPool::connect(url).await?;
    let engine = Engine::transactions_only().build()?;
    let mut held_ms = [Vec::new(), Vec::new(), Vec::new()];
    let mut pooled_ms = held_ms.clone();
    for kind in [Kind::Bare, Kind::ByHand, Kind::WithIdem].repeat(samples) {
        let key = rand::random::<u128>().to_string();
        let began = Instant::now();
        let mut connection = pool.acquire().await?;
        let acquired = Instant::now();
        let mut tx = connection.begin().await?;
        match kind {
            Kind::Bare => book(&mut tx).await?,
            Kind::ByHand => {
                sqlx::query(CLAIM).bind(&key).execute(&mut *tx).await?;
                book(&mut tx).await?;
                sqlx::query(COMPLETE).bind(&key).bind("null").execute(&mut *tx).await?;
            }
            Kind::WithIdem => {
                engine.operation("bench.tx").key(&key).run_in(&mut *tx, async |tx, _| book(tx).await).await?;
            }
        }
        tx.commit().await?;
        held_ms[kind as usize].push(acquired.elapsed().as_secs_f64() * 1e3);
        pooled_ms[kind as usize].push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(Transactions([(false, held_ms), (true, pooled_ms)].map(|(from_pool, times)| {
        let [bare, by_hand, with_idem] = times.map(|times| median(&times));
        Latency { from_pool, bare, by_hand, with_idem }
    })))
}

pub(super) async fn book(tx: &mut PgConnection) -> Result<(), Failure> {
    for cents in [4200_i64, -4200] {
        sqlx::query("INSERT INTO payments (cents) VALUES ($1)").bind(cents).execute(&mut *tx).await?;
    }
    Ok(())
}

impl fmt::Display for Transactions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Median time of a transaction with two inserts, with {DELAY:?} added to each round trip:\n")?;
        writeln!(
            f,
            "| Measured from | Bare (ms) | Hand-written (ms) | `tx` (ms) | Throughput ratio to hand-written |"
        )?;
        writeln!(f, "|---|--:|--:|--:|--:|")?;
        for Latency { from_pool, bare, by_hand, with_idem } in &self.0 {
            let start = if *from_pool { "Acquiring a pooled connection" } else { "`BEGIN`" };
            writeln!(f, "| {start} | {bare:.2} | {by_hand:.2} | {with_idem:.2} | {:.2} |", by_hand / with_idem)?;
        }
        Ok(())
    }
}
