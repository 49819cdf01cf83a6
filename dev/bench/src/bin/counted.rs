//! Makes a fixed number of calls, so that `cargo xtask count` can count their instructions and allocations.
//!
//! This program is also built against earlier releases, so it uses only the API of 70c77ef.

#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = ".."]
mod shared {
    pub(crate) mod baseline;
    pub(crate) mod effect;
    pub(crate) mod failure;
    pub(crate) mod load;
    pub(crate) mod outcome;
    pub(crate) mod route;
    pub(crate) mod shapes;
    pub(crate) mod side;
    pub(crate) mod sized;
    pub(crate) mod with_idem;
}

use std::time::Duration;

use idem::http::IdempotencyLayer;
use idem::{Engine, RedisStore};
use metrics_exporter_prometheus::PrometheusBuilder;

use baseline::Baseline;
use failure::Failure;
use load::{Round, Stop, drive};
use outcome::Outcome;
use shared::{baseline, effect, failure, load, outcome, route, shapes, side, sized, with_idem};
use side::Side;
use sized::{Case, Kind};
use with_idem::Idem;

/// The size of an ordinary order.
const LARGE: usize = 2_000;

const USAGE: &str = "usage: counted URL idem|hand-written|named|large|large-http first|replay CALLERS CALLS";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [url, side, case, callers, calls] = &args[..] else { return Err(USAGE.into()) };
    let is_first = case == "first";
    let callers = callers.parse::<usize>()?;
    let calls = calls.parse::<usize>()?;

    let recorder = PrometheusBuilder::new().set_buckets(&[0.001, 0.01, 0.1, 1.0, 10.0])?.install_recorder()?;
    // valgrind makes the first calls slow, and a retry would be counted.
    let engine = Engine::builder(RedisStore::from_url(url)?).store_timeout(Duration::from_mins(1)).build()?;
    idem::install(engine.clone())?;

    let stop = Stop::Calls(calls);
    let keys = if is_first { usize::MAX } else { 1 };
    let requests =
        |layer: IdempotencyLayer| route::round(route::router(|route| route.layer(layer)), callers, stop, keys);
    match side.as_str() {
        "idem" => call(Side::Idem, callers, stop, keys).await,
        "hand-written" => call(Side::Baseline(Baseline::connect(url, true).await?), callers, stop, keys).await,
        "named" => requests(IdempotencyLayer::shared(&engine).name("bench.charge")).await,
        "large" | "large-http" => {
            let case = Case { kind: Kind::Structs, bytes: LARGE, is_http: side == "large-http" };
            case.round(Idem, callers, stop, keys).await
        }
        _ => Err(USAGE.into()),
    }?;
    recorder.run_upkeep();

    let expected = if is_first { calls } else { callers };
    if usize::try_from(effect::runs())? == expected { Ok(()) } else { Err("the server was not empty".into()) }
}

/// Calls the function. Each caller cycles through `keys` keys.
async fn call(side: Side, callers: usize, stop: Stop, keys: usize) -> Result<Round, Failure> {
    drive(callers, stop, move |caller, number| {
        let side = side.clone();
        let order = effect::key(0, caller, number % keys);
        async move {
            match side.call(&order).await? {
                Outcome::Result(result) if effect::is_receipt(&result, &order) => Ok(()),
                other => Err(format!("expected the result, got {other:?}").into()),
            }
        }
    })
    .await
}
