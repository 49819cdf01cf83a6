//! Times what a function's first call does with a large input and result, on one thread and without a store.

use std::fmt;
use std::hint::black_box;
use std::time::Instant;

use idem::Codec;
use idem::call::Fingerprint;
use serde::Serialize;

use crate::failure::Failure;
use crate::plan::Plan;
use crate::shapes::{Order, Shape, Stock, Threads};
use crate::sized::Kind;

const BYTES: usize = 92_000;
const CALLS_PER_ROUND: u32 = 10;

#[derive(Serialize)]
pub(crate) struct Encoding([Costs; 5]);

/// The microseconds that each part of a call takes for one shape.
#[derive(Serialize)]
struct Costs {
    kind: Kind,
    to_vec: f64,
    fingerprint: f64,
    encoding: f64,
    decoding: f64,
    comparison: f64,
}

pub(crate) fn measure(plan: Plan) -> Result<Encoding, Failure> {
    Ok(Encoding([
        costs::<Order>(Kind::Structs, plan)?,
        costs::<Threads>(Kind::Nested, plan)?,
        costs::<Stock>(Kind::Map, plan)?,
        costs::<String>(Kind::Text, plan)?,
        costs::<Vec<u8>>(Kind::Bytes, plan)?,
    ]))
}

fn costs<T: Shape>(kind: Kind, plan: Plan) -> Result<Costs, Failure> {
    let value = T::with_bytes(BYTES);
    let json = serde_json::to_vec(&value)?;
    let to_vec = fastest(plan, || serde_json::to_vec(&value))?;
    let fingerprint = fastest(plan, || Fingerprint::of(&value))?;
    let encoding = fastest(plan, || Codec::Json.encode(&value, usize::MAX))?;
    let decoding = fastest(plan, || Codec::Json.decode::<T>(&json))?;
    let comparison = fastest(plan, || Codec::Json.replayed(&value))? - encoding - decoding;
    Ok(Costs { kind, to_vec, fingerprint, encoding, decoding, comparison })
}

/// Returns the microseconds per call in the fastest round, which includes dropping the output.
fn fastest<T, E>(plan: Plan, call: impl Fn() -> Result<T, E>) -> Result<f64, E> {
    let mut micros = f64::INFINITY;
    for _ in 0..plan.rounds {
        let start = Instant::now();
        for _ in 0..CALLS_PER_ROUND {
            black_box(black_box(&call)())?;
        }
        micros = micros.min((start.elapsed() / CALLS_PER_ROUND).as_secs_f64() * 1e6);
    }
    Ok(micros)
}

impl fmt::Display for Encoding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| Shape | `to_vec` | Fingerprint | Encoding | Decoding | Comparison |")?;
        writeln!(out, "|---|--:|--:|--:|--:|--:|")?;
        for Costs { kind, to_vec, fingerprint, encoding, decoding, comparison } in &self.0 {
            let cells = [to_vec, fingerprint, encoding, decoding, comparison].map(|micros| format!("{micros:.0} µs"));
            writeln!(out, "| {kind:?} | {} |", cells.join(" | "))?;
        }
        Ok(())
    }
}
