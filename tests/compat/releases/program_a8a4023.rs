//! A program written for a8a4023. It names the public paths that this release added.

use std::error::Error;
use std::time::Duration;

use idem::store::protocol::{Claim, ClaimReply};
use idem::{Engine, ErrorKind, with_engine};

type Failure = Box<dyn Error + Send + Sync>;

const _: fn(&Claim) -> Option<u64> = |claim| claim.recover_after;
const _: ClaimReply = ClaimReply::Settling { left: Duration::ZERO };

#[idem::idempotent(
    name = "refund",
    key = number,
    at_most_once,
    recover = async { Ok(Some(number)) },
    recover_after = "5m",
)]
async fn refund(number: u32) -> Result<u32, Failure> {
    Err("timeout".into())
}

#[tokio::test(start_paused = true)]
async fn the_attribute_recovers_after_the_wait() {
    let engine = Engine::in_memory();
    let call = || with_engine(engine.clone(), refund(7));
    assert_eq!(call().await.unwrap_err().to_string(), "timeout");
    let waiting = call().await.unwrap_err();
    let waiting = idem::Error::find(&*waiting).unwrap();
    assert_eq!(waiting.kind(), ErrorKind::InFlight);
    tokio::time::sleep(waiting.retry_after().unwrap()).await;
    assert_eq!(call().await.unwrap(), 7);
}

#[tokio::test]
async fn the_builder_takes_a_delay() {
    let call = Engine::in_memory().operation("refund").key(&7).at_most_once();
    let call = call.recover(async || Ok(None)).after(Duration::from_secs(300));
    assert_eq!(call.run(async |_| Ok::<_, idem::Error>(7)).await, Ok(7));
}

#[test]
fn the_new_metric_keeps_its_name() {
    assert_eq!(idem::metrics::SAMPLER_STARTING, "idem_sampler_starting");
}
