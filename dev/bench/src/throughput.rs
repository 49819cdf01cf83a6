//! Measures idem's throughput and latency, compared with a hand-written baseline that sends the same commands.

use std::time::Duration;

use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::baseline::Baseline;
use crate::effect::{self, KEY_BYTES};
use crate::failure::Failure;
use crate::load::{Round, Stop, drive};
use crate::outcome::{Outcome, expect_result};
use crate::plan::Plan;
use crate::side::Side;
use crate::stats::{Figures, Summary, rounded};

/// The state in which the calls find their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Case {
    /// Each call has a new key, so it claims the key, runs the body and stores the result.
    First,
    /// The keys have stored results.
    Replay,
    /// All calls use one key, which another call has claimed.
    Conflict,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Load {
    pub(crate) case: Case,
    pub(crate) callers: usize,
    /// The length of a result.
    pub(crate) bytes: usize,
}

/// The results of idem and the hand-written baseline under one load. Each ratio is idem's figure divided by the
/// baseline's.
#[derive(Serialize)]
pub(crate) struct Row {
    #[serde(flatten)]
    pub(crate) load: Load,
    pub(crate) idem: Summary,
    pub(crate) by_hand: Summary,
    /// The hand-written baseline without `TCP_NODELAY`.
    by_hand_nagle: Summary,
    pub(crate) ratio: f64,
    pub(crate) ratio_nagle: f64,
    pub(crate) p50_ratio: f64,
    pub(crate) p99_ratio: f64,
}

impl Row {
    fn new(load: Load, figures: [Figures; 3]) -> Self {
        let [idem, by_hand, by_hand_nagle] = figures.map(Figures::summary);
        Self {
            load,
            ratio: rounded(idem.per_second / by_hand.per_second),
            ratio_nagle: rounded(idem.per_second / by_hand_nagle.per_second),
            p50_ratio: rounded(idem.p50_us / by_hand.p50_us),
            p99_ratio: rounded(idem.p99_us / by_hand.p99_us),
            idem,
            by_hand,
            by_hand_nagle,
        }
    }
}

const CALLERS: [usize; 4] = [1, 8, 64, 512];
const LARGE: [usize; 2] = [4 << 10, 256 << 10];

fn loads() -> Vec<Load> {
    let small = |case| CALLERS.map(|callers| Load { case, callers, bytes: KEY_BYTES });
    let large = |case| LARGE.map(|bytes| Load { case, callers: 64, bytes });
    let small = [Case::First, Case::Replay, Case::Conflict].into_iter().flat_map(small);
    small.chain([Case::First, Case::Replay].into_iter().flat_map(large)).collect()
}

/// A call that holds its claim until `effect::end_held` is called.
type Holder = JoinHandle<Result<Outcome, Failure>>;

/// The number of keys that each caller replays.
const REPLAY_KEYS: usize = 16;
/// The round number for keys that are created before the first round.
const PREPARED: usize = usize::MAX >> 32;

/// `at_once` sends each command when it is written; `nagle` leaves that to the kernel.
pub(crate) fn compare(
    runtime: &Runtime,
    server: &RedisServer,
    at_once: &Baseline,
    nagle: &Baseline,
    plan: Plan,
) -> Result<Vec<Row>, Failure> {
    let sides = [Side::Idem, Side::Baseline(at_once.clone()), Side::Baseline(nagle.clone())];
    let compare = |load: Load| {
        eprintln!("  {:?}, {} callers, {} bytes", load.case, load.callers, load.bytes);
        let row = Measured { runtime, server, load }.compare(&sides, plan);
        row.map_err(|failure| format!("{load:?}: {failure}").into())
    };
    loads().into_iter().map(compare).collect()
}

struct Measured<'a> {
    runtime: &'a Runtime,
    server: &'a RedisServer,
    load: Load,
}

impl Measured<'_> {
    fn compare(&self, sides: &[Side; 3], plan: Plan) -> Result<Row, Failure> {
        effect::set_result_bytes(self.load.bytes);
        self.server.command(&["FLUSHALL"])?;
        let mut holders = Vec::new();
        // The two baselines share their keys, so only one of them needs preparing.
        for side in &sides[..2] {
            holders.extend(self.runtime.block_on(self.prepare(side))?);
        }
        let mut figures = [const { Figures::new() }; 3];
        // The first round warms up and does not count.
        for number in 0..=plan.rounds {
            for turn in 0..sides.len() {
                // Rotate the order, because each side is affected by the state in which the previous one left the
                // machine.
                let at = (number + turn) % sides.len();
                let before = server_time(self.server)?;
                let round = self.round(&sides[at], number, plan.round)?;
                let cpu = server_time(self.server)? - before;
                if number > 0 {
                    figures[at].add(round, cpu);
                }
                if self.load.case == Case::First {
                    // Every round of first calls starts with an empty server.
                    self.server.command(&["FLUSHALL"])?;
                }
            }
        }
        for _ in &holders {
            effect::end_held();
        }
        for holder in holders {
            expect_result(&effect::held_key(), &self.runtime.block_on(holder)??)?;
        }
        effect::set_result_bytes(KEY_BYTES);
        Ok(Row::new(self.load, figures))
    }

    /// Creates the records that the calls should find. For conflicts, returns the call that holds the claim.
    async fn prepare(&self, side: &Side) -> Result<Option<Holder>, Failure> {
        let side = side.clone();
        match self.load.case {
            Case::First => Ok(None),
            Case::Replay => {
                drive(self.load.callers, Stop::Calls(REPLAY_KEYS * self.load.callers), move |caller, number| {
                    let side = side.clone();
                    let order = effect::key(PREPARED, caller, number);
                    async move { expect_result(&order, &side.call(&order).await?) }
                })
                .await?;
                Ok(None)
            }
            Case::Conflict => {
                let before = effect::runs();
                let holder = tokio::spawn(async move { side.call(&effect::held_key()).await });
                while effect::runs() == before && !holder.is_finished() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                Ok(Some(holder))
            }
        }
    }

    fn round(&self, side: &Side, number: usize, length: Duration) -> Result<Round, Failure> {
        let runs_before = effect::runs();
        let case = self.load.case;
        let side = side.clone();
        let call = move |caller, done| {
            let side = side.clone();
            async move { call(&side, case, number, caller, done).await }
        };
        let round = self.runtime.block_on(drive(self.load.callers, Stop::After(length), call))?;
        let ran = effect::runs() - runs_before;
        if case == Case::First {
            let stored = self.server.command(&["DBSIZE"])?.int().and_then(|stored| u64::try_from(stored).ok());
            if stored != Some(ran) {
                return Err(format!("the body ran {ran} times, but {stored:?} results are stored").into());
            }
        } else if ran != 0 {
            return Err(format!("duplicates ran the body {ran} times").into());
        }
        Ok(round)
    }
}

/// Returns the server's total CPU time in seconds.
pub(crate) fn server_time(server: &RedisServer) -> Result<f64, Failure> {
    let info = server.info("cpu");
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).ok_or("INFO reports no CPU time");
    Ok(field("used_cpu_user:")?.trim().parse::<f64>()? + field("used_cpu_sys:")?.trim().parse::<f64>()?)
}

async fn call(side: &Side, case: Case, round: usize, caller: usize, done: usize) -> Result<(), Failure> {
    let order = match case {
        Case::First => effect::key(round, caller, done),
        Case::Replay => effect::key(PREPARED, caller, done % REPLAY_KEYS),
        Case::Conflict => effect::held_key(),
    };
    let outcome = side.call(&order).await?;
    match (case, outcome) {
        (Case::Conflict, Outcome::Conflict(left)) if !left.is_zero() => Ok(()),
        (Case::Conflict, other) => Err(format!("expected a conflict, got {other:?}").into()),
        (_, outcome) => expect_result(&order, &outcome),
    }
}
