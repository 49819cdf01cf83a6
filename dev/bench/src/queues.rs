//! The Redis Streams consumer: throughput compared with a hand-written loop, and memory as the backlog grows.

use std::cell::Cell;
use std::process::{Command, Stdio};
use std::time::Instant;
use std::{env, fmt};

use futures_util::future::try_join_all;
use idem::queue::{Consumer, Message, Publisher, RedisStreams, RedisStreamsPublisher, json};
use idem::{Engine, RedisStore};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, cmd};
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;
use tokio::sync::Notify;

use crate::effect;
use crate::failure::Failure;
use crate::plan::Plan;
use crate::resident::peak_resident_kib;
use crate::stats::median;
use crate::with_idem::charge;

const STREAM: &str = "payments";
const GROUP: &str = "bench";
const MESSAGES_PER_ROUND_MILLISECOND: u32 = 30;

#[derive(Serialize)]
pub(crate) struct Report {
    throughput: Vec<Throughput>,
    memory: Vec<Memory>,
}

#[derive(Serialize)]
struct Throughput {
    concurrency: u16,
    consumer_per_second: f64,
    baseline_per_second: f64,
    /// The median of the rounds' ratios.
    ratio: f64,
}

#[derive(Serialize)]
struct Memory {
    backlog: u32,
    peak_resident_kib: u64,
}

pub(crate) fn measure(runtime: &Runtime, plan: Plan) -> Result<Report, Failure> {
    let server = RedisServer::builder().without_aof().start()?;
    let count = u32::try_from(plan.round.as_millis())? * MESSAGES_PER_ROUND_MILLISECOND;
    effect::set_result_bytes(effect::KEY_BYTES);
    runtime.block_on(idem::with_engine(Engine::new(RedisStore::from_url(&server.url())?), async {
        let connection = connect(&server.url()).await?;
        let mut report = Report { throughput: Vec::new(), memory: Vec::new() };
        for concurrency in [16, 64] {
            report.throughput.push(compare(&connection, concurrency, count, plan.rounds).await?);
        }
        // Each backlog gets a fresh process, so that earlier allocations cannot mask growth.
        for backlog in [count * 5, count * 50].into_iter().filter(|_| cfg!(target_os = "linux")) {
            fill(connection.clone(), backlog).await?;
            let mut child = Command::new(env::current_exe()?);
            let output = child.args(["--drain-queue", &server.url()]).stderr(Stdio::inherit()).output()?;
            report
                .memory
                .push(Memory { backlog, peak_resident_kib: String::from_utf8(output.stdout)?.trim().parse()? });
        }
        Ok(report)
    }))
}

/// Consumes the stream at `url` and prints this process's peak resident memory in KiB.
#[tokio::main]
pub(crate) async fn drain(url: &str) -> Result<(), Failure> {
    idem::install(Engine::new(RedisStore::from_url(url)?))?;
    let mut connection = connect(url).await?;
    let count = cmd("XLEN").arg(STREAM).query_async(&mut connection).await?;
    consumer(connection, 64, count).await?;
    println!("{}", peak_resident_kib()?);
    Ok(())
}

async fn compare(
    connection: &MultiplexedConnection,
    concurrency: u16,
    count: u32,
    rounds: usize,
) -> Result<Throughput, Failure> {
    let mut rates = [Vec::new(), Vec::new()];
    for side in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
        fill(connection.clone(), count).await?;
        let runs = effect::runs();
        let started = Instant::now();
        match side {
            0 => consumer(connection.clone(), concurrency, count).await?,
            _ => baseline(connection.clone(), concurrency).await?,
        }
        rates[side].push(f64::from(count) / started.elapsed().as_secs_f64());
        let pending: Vec<redis::Value> =
            cmd("XPENDING").arg((STREAM, GROUP, "-", "+", 1)).query_async(&mut connection.clone()).await?;
        if effect::runs() - runs != u64::from(count) || !pending.is_empty() {
            return Err("not every message was handled once and acknowledged".into());
        }
    }
    let [ours, theirs] = rates;
    let ratios: Vec<_> = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect();
    Ok(Throughput {
        concurrency,
        consumer_per_second: median(&ours),
        baseline_per_second: median(&theirs),
        ratio: median(&ratios),
    })
}

async fn connect(url: &str) -> Result<MultiplexedConnection, Failure> {
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let info = url
        .parse::<redis::ConnectionInfo>()?
        .set_tcp_settings(redis::io::tcp::TcpSettings::default().set_nodelay(true));
    Ok(Client::open(info)?.get_multiplexed_async_connection_with_config(&config).await?)
}

async fn fill(mut connection: MultiplexedConnection, count: u32) -> Result<(), Failure> {
    cmd("FLUSHALL").exec_async(&mut connection).await?;
    cmd("XGROUP").arg(("CREATE", STREAM, GROUP, 0, "MKSTREAM")).exec_async(&mut connection).await?;
    let messages: Vec<_> = (0..count as usize).map(|n| Message::new(format!("{:?}", effect::key(0, 0, n)))).collect();
    let publisher = RedisStreamsPublisher::new(connection);
    for batch in messages.chunks(1000) {
        publisher.publish(STREAM, batch).await?;
    }
    Ok(())
}

async fn consumer(connection: MultiplexedConnection, concurrency: u16, count: u32) -> Result<(), Failure> {
    let remaining = Cell::new(count);
    let done = Notify::new();
    let handler = json(|order: String| {
        if remaining.replace(remaining.get().saturating_sub(1)) == 1 {
            done.notify_one();
        }
        async move { charge(&order, 4200).await }
    });
    let source = RedisStreams::new(connection, STREAM, GROUP).await?;
    Ok(Consumer::new(source).concurrency(concurrency).run(handler, done.notified()).await?)
}

/// Reads a batch, handles it concurrently and acknowledges it with one command. It has no retries or crash recovery.
async fn baseline(mut connection: MultiplexedConnection, concurrency: u16) -> Result<(), Failure> {
    type Entries = Vec<(String, (String, String))>;
    loop {
        let read = ("GROUP", GROUP, "baseline", "COUNT", concurrency, "STREAMS", STREAM, ">");
        let reply: Option<((String, Entries),)> = cmd("XREADGROUP").arg(read).query_async(&mut connection).await?;
        let Some(((_, entries),)) = reply else { return Ok(()) };
        let handled = entries.into_iter().map(|(id, (_, payload))| async move {
            charge(&serde_json::from_str::<String>(&payload)?, 4200).await?;
            Ok::<_, Failure>(id)
        });
        cmd("XACK").arg((STREAM, GROUP, try_join_all(handled).await?)).exec_async(&mut connection).await?;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| Concurrency | Consumer (messages/s) | Hand-written (messages/s) | Ratio |\n|---|---|---|---|")?;
        for Throughput { concurrency, consumer_per_second, baseline_per_second, ratio } in &self.throughput {
            writeln!(f, "| {concurrency} | {consumer_per_second:.0} | {baseline_per_second:.0} | {ratio:.2} |")?;
        }
        writeln!(f, "\n| Backlog | Peak resident memory (KiB, Linux only) |\n|---|---|")?;
        self.memory.iter().try_for_each(|row| writeln!(f, "| {} | {} |", row.backlog, row.peak_resident_kib))
    }
}
