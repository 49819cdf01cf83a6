//! Calls to the healthy shards of a cluster while one primary is frozen.

use std::fmt;
use std::time::Duration;

use idem::{Engine, RedisStore};
use serde::Serialize;
use test_support::Cluster;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::open_loop::offer;

/// Calls per second, and the seconds that each body takes.
const LOADS: [(u32, u64); 2] = [(300, 1), (600, 2)];
const LEAD: Duration = Duration::from_secs(3);
const FROZEN: Duration = Duration::from_secs(8);

#[derive(Serialize)]
pub(crate) struct Isolation(Vec<Row>);

/// The counts are of calls that started while the primary was frozen.
#[derive(Serialize)]
struct Row {
    rate: u32,
    body_seconds: u64,
    healthy: Counts,
    frozen: Counts,
}

#[derive(Serialize, Default)]
struct Counts {
    calls: usize,
    failed: usize,
}

pub(crate) fn measure(runtime: &Runtime) -> Result<Isolation, Failure> {
    LOADS.into_iter().map(|load| runtime.block_on(freeze(load))).collect::<Result<_, _>>().map(Isolation)
}

async fn freeze((rate, body_seconds): (u32, u64)) -> Result<Row, Failure> {
    eprintln!("  {rate} calls per second");
    let cluster = Cluster::start(3, 0)?;
    let engine = Engine::new(RedisStore::from_url(&cluster.masters[0].url())?);
    engine.ready().await?;
    let load = offer(rate.into(), LEAD + FROZEN, |key| {
        let call = engine.operation("bench.job").key(&key).run(async move |_| {
            sleep(Duration::from_secs(body_seconds)).await;
            Ok::<_, idem::Error>(())
        });
        async { Ok(call.await.is_err()) }
    });
    let fault = async {
        sleep(LEAD).await;
        cluster.masters[0].freeze()?;
        sleep(FROZEN).await;
        cluster.masters[0].thaw()
    };
    let (ends, fault) = tokio::join!(load, fault);
    fault?;
    let mut row = Row { rate, body_seconds, healthy: Counts::default(), frozen: Counts::default() };
    for (key, (_, has_failed)) in ends?.into_iter().enumerate().filter(|(_, (started, _))| *started >= LEAD) {
        let is_frozen = cluster.master_of(&format!("bench.job::{key}"))? == 0;
        let counts = if is_frozen { &mut row.frozen } else { &mut row.healthy };
        counts.calls += 1;
        counts.failed += usize::from(has_failed);
    }
    Ok(row)
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| Calls/s | Body | Failed on healthy shards | Failed on the frozen shard |\n|--:|--:|--:|--:|")?;
        for Row { rate, body_seconds, healthy, frozen } in &self.0 {
            let [healthy, frozen] = [healthy, frozen].map(|counts| format!("{} of {}", counts.failed, counts.calls));
            writeln!(f, "| {rate} | {body_seconds} s | {healthy} | {frozen} |")?;
        }
        Ok(())
    }
}
