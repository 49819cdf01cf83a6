//! Runs one round of calls for each line of standard input, and prints its measurements as a line of JSON.

#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = "../../src/effect.rs"]
mod effect;
#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = "../../src/load.rs"]
mod load;

mod side {
    pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
}

use std::sync::Arc;
use std::time::Duration;

use idempotent::valkey::ValkeyStore;
use idempotent::{ExecutionOutcome, IdempotencyKey, IdempotencyStore};
use redis::IntoConnectionInfo;
use redis::io::tcp::TcpSettings;

use side::Failure;

fn main() -> Result<(), Failure> {
    let url = std::env::args().nth(1).ok_or("usage: bench-peer URL")?;
    let address = url.into_connection_info()?.set_tcp_settings(TcpSettings::default().set_nodelay(true));
    let runtime = tokio::runtime::Runtime::new()?;
    let store = Arc::new(runtime.block_on(ValkeyStore::with_client(redis::Client::open(address)?).try_build())?);
    for line in std::io::stdin().lines() {
        let (callers, length, keys): (usize, Duration, usize) = serde_json::from_str(&line?)?;
        let store = Arc::clone(&store);
        let call = move |caller, number| charge(Arc::clone(&store), effect::key(0, caller, number % keys));
        let round = runtime.block_on(load::drive(callers, load::Stop::After(length), call))?;
        println!("{}", serde_json::to_string(&(round.per_second, round.took))?);
    }
    Ok(())
}

async fn charge(store: Arc<ValkeyStore>, order: String) -> Result<(), Failure> {
    let key = IdempotencyKey::new(&order)?;
    let claim = store.claim(&key, Duration::from_secs(30)).fingerprint("bench.charge", b"4200").json();
    match claim.execute_or_replay(Duration::from_secs(86_400), |_| async { Ok(effect::effect(&order).await) }).await? {
        ExecutionOutcome::Executed(receipt) | ExecutionOutcome::Replayed(receipt)
            if effect::is_receipt(&receipt, &order) =>
        {
            Ok(())
        }
        _ => Err("a call did not return its result".into()),
    }
}
