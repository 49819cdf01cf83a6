//! Measures a consumer that has read a batch of new messages. It handles them sequentially, concurrently in one task,
//! and with the hand-written baseline in two pipelines.

use std::time::Instant;

use futures_util::future::try_join_all;
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::baseline::Baseline;
use crate::effect;
use crate::failure::Failure;
use crate::load::per_second;
use crate::outcome::{Outcome, expect_result};
use crate::plan::Plan;
use crate::stats::median;
use crate::with_idem::call;

const MESSAGES: usize = 500;

/// Medians, in messages per second.
#[derive(Serialize)]
pub(crate) struct Batch {
    pub(crate) one_by_one: f64,
    pub(crate) together: f64,
    pub(crate) by_hand: f64,
}

pub(crate) fn measure(
    runtime: &Runtime,
    server: &RedisServer,
    baseline: &Baseline,
    plan: Plan,
) -> Result<Batch, Failure> {
    let mut sequential_rates = Vec::new();
    let mut concurrent_rates = Vec::new();
    let mut pipelined_rates = Vec::new();
    for round in 0..plan.rounds {
        let messages: Vec<_> = (0..MESSAGES).map(|number| effect::key(round, 0, number)).collect();
        let timed = |per_second: &mut Vec<f64>, handle: &dyn Fn() -> Result<Vec<Outcome>, Failure>| {
            server.command(&["FLUSHALL"])?;
            let began = Instant::now();
            let outcomes = handle()?;
            per_second.push(self::per_second(MESSAGES, began.elapsed()));
            messages.iter().zip(&outcomes).try_for_each(|(message, outcome)| expect_result(message, outcome))
        };
        timed(&mut sequential_rates, &|| {
            runtime.block_on(async {
                let mut outcomes = Vec::new();
                for message in &messages {
                    outcomes.push(call(message).await?);
                }
                Ok(outcomes)
            })
        })?;
        timed(&mut concurrent_rates, &|| runtime.block_on(try_join_all(messages.iter().map(|message| call(message)))))?;
        timed(&mut pipelined_rates, &|| runtime.block_on(baseline.call_all(&messages)))?;
    }
    Ok(Batch {
        one_by_one: median(&sequential_rates),
        together: median(&concurrent_rates),
        by_hand: median(&pipelined_rates),
    })
}
