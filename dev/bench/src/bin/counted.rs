//! Makes a fixed number of calls, so that `cargo xtask count` can count their instructions and allocations.
//!
//! This program is also built against earlier releases, so it uses only the API of 70c77ef.

#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = "../by_hand.rs"]
mod by_hand;
#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = "../effect.rs"]
mod effect;
#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = "../load.rs"]
mod load;
#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = "../side.rs"]
mod side;
#[path = "../with_idem.rs"]
mod with_idem;

use std::time::Duration;

use idem::{Engine, RedisStore};
use metrics_exporter_prometheus::PrometheusBuilder;

use by_hand::ByHand;
use load::{Stop, drive};
use side::{Answer, Failure, Side};

const USAGE: &str = "usage: counted URL idem|hand-written first|replay CALLERS CALLS";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [url, side, case, callers, calls] = &args[..] else { return Err(USAGE.into()) };
    let (is_first, callers, calls) = (case == "first", callers.parse::<usize>()?, calls.parse::<usize>()?);

    let recorder = PrometheusBuilder::new().set_buckets(&[0.001, 0.01, 0.1, 1.0, 10.0])?.install_recorder()?;
    // valgrind makes the first calls slow, and a retry would be counted.
    idem::install(Engine::builder(RedisStore::from_url(url)?).store_timeout(Duration::from_secs(60)).build()?)?;
    let side = if side == "idem" { Side::Idem } else { Side::ByHand(ByHand::connect(url, true).await?) };

    drive(callers, Stop::Calls(calls), move |caller, number| {
        let (side, order) = (side.clone(), effect::key(0, caller, if is_first { number } else { 0 }));
        async move {
            match side.call(&order).await? {
                Answer::Result(result) if effect::is_receipt(&result, &order) => Ok(()),
                other => Err(format!("expected the result, got {other:?}").into()),
            }
        }
    })
    .await?;
    recorder.run_upkeep();

    let expected = if is_first { calls } else { callers };
    if usize::try_from(effect::runs())? == expected { Ok(()) } else { Err("the server was not empty".into()) }
}
