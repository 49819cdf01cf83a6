//! `SqliteStore`, compared with hand-written rusqlite code that has the same durability and a commit per write.

mod by_hand;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fmt, fs};

use futures_util::future::try_join_all;
use idem::{Engine, SqliteStore};
use rusqlite::Connection;
use serde::Serialize;
use tokio::runtime::Runtime;

use self::by_hand::{ByHand, JOURNAL, WAL};
use crate::deduplicate::Deduplicate;
use crate::effect;
use crate::failure::Failure;
use crate::load::Stop;
use crate::memory::each;
use crate::plan::Plan;
use crate::stats::{Figures, Summary, median};

const CALLERS: [usize; 3] = [1, 8, 64];
const FEW: usize = 10_000;

#[derive(Serialize)]
pub(crate) struct Report {
    rows: Vec<Row>,
    bytes_per_record: f64,
    many_records: usize,
    /// The time of a first call with `many_records`, relative to `FEW`, for each of `CALLERS`.
    many_ratios: Vec<f64>,
    sharing: Sharing,
}

#[derive(Serialize)]
struct Row {
    is_replay: bool,
    callers: usize,
    idem: Summary,
    idem_with_wal: Summary,
    by_hand: Summary,
    by_hand_with_wal: Summary,
}

/// Four stores that saturate one file.
#[derive(Serialize)]
struct Sharing {
    per_second: Vec<f64>,
    slowest_call_ms: f32,
}

#[derive(Clone)]
enum Contender {
    Idem(Engine),
    ByHand(ByHand),
}

impl Contender {
    fn idem(path: &Path) -> Result<Self, Failure> {
        Ok(Self::Idem(Engine::new(SqliteStore::open(path)?)))
    }

    /// Switches the store's file to WAL mode after its first start, as the manual describes.
    fn idem_with_wal(path: &Path) -> Result<Self, Failure> {
        drop(SqliteStore::open(path)?);
        Connection::open(path)?.execute_batch("PRAGMA journal_mode = WAL")?;
        Self::idem(path)
    }
}

impl Deduplicate for Contender {
    async fn call(&self, order: &str) -> Result<String, Failure> {
        match self {
            Self::Idem(engine) => {
                let call = engine.operation("bench.charge").key(order);
                Ok(call.run(async |_| Ok::<_, idem::Error>(effect::effect(order).await)).await?)
            }
            Self::ByHand(by_hand) => by_hand.call(order).await,
        }
    }
}

/// Returns a random key. Like a UUID, each one changes another page of the index.
fn new_key(_caller: usize, _number: usize) -> String {
    format!("{:032x}-key", rand::random::<u128>())
}

fn stored_key(caller: usize, _number: usize) -> String {
    effect::key(0, caller, 0)
}

pub(crate) fn measure(runtime: &Runtime, many_records: usize, plan: Plan) -> Result<Report, Failure> {
    // The system's temporary directory may be in memory, where a flush costs nothing.
    let dir = tempfile::tempdir_in(env::current_exe()?.with_file_name(""))?;
    let dir = dir.path();
    runtime.block_on(async {
        let sized = dir.join("size.db");
        Contender::idem(&sized)?.drive(64, Stop::Calls(FEW), new_key).await?;
        Ok(Report {
            bytes_per_record: each(fs::metadata(&sized)?.len().try_into()?, FEW),
            rows: compare(dir, plan).await?,
            many_records,
            many_ratios: scale(dir, many_records, plan).await?,
            sharing: share(&dir.join("shared.db"), plan.round * u32::try_from(2 * plan.rounds)?).await?,
        })
    })
}

async fn compare(dir: &Path, plan: Plan) -> Result<Vec<Row>, Failure> {
    let contenders = [
        Contender::idem(&dir.join("idem.db"))?,
        Contender::idem_with_wal(&dir.join("idem-wal.db"))?,
        Contender::ByHand(ByHand::open(&dir.join("hand.db"), JOURNAL)?),
        Contender::ByHand(ByHand::open(&dir.join("wal.db"), WAL)?),
    ];
    for contender in &contenders {
        // This stores the results to replay.
        contender.drive(64, Stop::Calls(64), stored_key).await?;
    }
    let mut rows = Vec::new();
    for (is_replay, callers) in [false, true].into_iter().flat_map(|is_replay| CALLERS.map(|n| (is_replay, n))) {
        let key = if is_replay { stored_key } else { new_key };
        let mut figures = contenders.each_ref().map(|_| Figures::new());
        for at in (0..plan.rounds / 2).flat_map(|_| 0..contenders.len()) {
            figures[at].add(contenders[at].drive(callers, Stop::After(3 * plan.round), key).await?, 0.0);
        }
        let [idem, idem_with_wal, by_hand, by_hand_with_wal] = figures.map(Figures::summary);
        rows.push(Row { is_replay, callers, idem, idem_with_wal, by_hand, by_hand_with_wal });
    }
    Ok(rows)
}

async fn scale(dir: &Path, many_records: usize, plan: Plan) -> Result<Vec<f64>, Failure> {
    let files = [Filled::create(dir, FEW).await?, Filled::create(dir, many_records).await?];
    let mut ratios = Vec::new();
    for callers in CALLERS {
        let mut rates = [Vec::new(), Vec::new()];
        for at in (0..plan.rounds / 2).flat_map(|_| 0..files.len()) {
            rates[at].push(files[at].round(callers, plan.round).await?);
        }
        ratios.push(median(&rates[0]) / median(&rates[1]));
    }
    Ok(ratios)
}

/// A store with a fixed number of records.
struct Filled {
    contender: Contender,
    path: PathBuf,
    records: usize,
}

impl Filled {
    async fn create(dir: &Path, records: usize) -> Result<Self, Failure> {
        let path = dir.join(format!("{records}.db"));
        let contender = Contender::idem(&path)?;
        contender.drive(1, Stop::Calls(1), new_key).await?;
        Connection::open(&path)?.execute_batch(&format!(
            "PRAGMA cache_size = -400000;
             WITH RECURSIVE copies(n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM copies WHERE n < {records})
             INSERT INTO idem_records SELECT n, 'bench.charge::' || lower(hex(randomblob(16))) || '-key', expires_at, record
             FROM copies, idem_records WHERE id = 1"
        ))?;
        Ok(Self { contender, path, records })
    }

    /// Returns the rate of first calls, whose records are deleted again.
    async fn round(&self, callers: usize, duration: Duration) -> Result<f64, Failure> {
        let round = self.contender.drive(callers, Stop::After(duration), new_key).await?;
        Connection::open(&self.path)?
            .execute_batch(&format!("DELETE FROM idem_records WHERE id > {}", self.records))?;
        Ok(round.per_second)
    }
}

/// The stores lock the file as separate processes would.
async fn share(path: &Path, duration: Duration) -> Result<Sharing, Failure> {
    let stores = (0..4).map(|_| Contender::idem(path)).collect::<Result<Vec<_>, _>>()?;
    let rounds = try_join_all(stores.iter().map(|store| store.drive(64, Stop::After(duration), new_key))).await?;
    let slowest = rounds.iter().flat_map(|round| &round.took).copied().fold(0.0, f32::max);
    Ok(Sharing { per_second: rounds.iter().map(|round| round.per_second).collect(), slowest_call_ms: slowest / 1e3 })
}

impl Row {
    /// Writes a line of the table that compares `idem` with both baselines.
    fn write(&self, f: &mut fmt::Formatter<'_>, note: &str, idem: &Summary) -> fmt::Result {
        let call = if self.is_replay { "Replay" } else { "First" };
        write!(f, "| {call}{note} | {} | {} |", self.callers, idem.per_second)?;
        for baseline in [&self.by_hand, &self.by_hand_with_wal] {
            write!(f, " {} | {:.2} |", baseline.per_second, idem.per_second / baseline.per_second)?;
        }
        writeln!(f)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| Call | Callers | idem/s | Hand-written/s | Ratio | With WAL/s | Ratio |\n|---|--:|--:|--:|--:|--:|--:|"
        )?;
        for row in &self.rows {
            row.write(f, "", &row.idem)?;
        }
        for row in &self.rows {
            row.write(f, ", file in WAL mode", &row.idem_with_wal)?;
        }
        writeln!(f, "\nbytes per record: {:.0}", self.bytes_per_record)?;
        let Self { many_records, many_ratios, .. } = self;
        writeln!(
            f,
            "first-call time with {many_records} records, relative to {FEW}, for {CALLERS:?} callers: {many_ratios:.2?}"
        )?;
        let Sharing { per_second, slowest_call_ms } = &self.sharing;
        writeln!(f, "four stores on one file: {per_second:.0?} first calls/s; slowest call {slowest_call_ms:.0} ms")
    }
}
