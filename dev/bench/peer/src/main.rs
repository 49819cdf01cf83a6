//! Runs one round of calls for each line of standard input, and prints its measurements as a line of JSON.
//!
//! With the arguments of `counted`, it makes a fixed number of HTTP requests instead.

#[expect(dead_code, reason = "shared with the main benchmark")]
#[path = "../../src"]
mod shared {
    pub(crate) mod effect;
    pub(crate) mod failure;
    pub(crate) mod load;
    pub(crate) mod route;
    pub(crate) mod shapes;
    pub(crate) mod sized;
}

use std::sync::Arc;
use std::time::Duration;

use axum::routing::MethodRouter;
use idempotent::middleware::IdempotencyLayer;
use idempotent::valkey::ValkeyStore;
use idempotent::{ExecutionOutcome, IdempotencyKey, IdempotencyStore};
use redis::IntoConnectionInfo;
use redis::io::tcp::TcpSettings;

use failure::Failure;
use load::Stop;
use shapes::Shape;
use shared::{effect, failure, load, route, shapes, sized};
use sized::{Case, Library};

const USAGE: &str = "usage: bench-peer URL function|http|CASE, or bench-peer URL http first|replay CALLERS CALLS";

fn main() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [url, api] => serve_rounds(url, api),
        [url, "http", case, callers, calls] => count(url, case == "first", callers.parse()?, calls.parse()?),
        _ => Err(USAGE.into()),
    }
}

async fn connect(url: &str) -> Result<ValkeyStore, Failure> {
    let address = url.into_connection_info()?.set_tcp_settings(TcpSettings::default().set_nodelay(true));
    Ok(ValkeyStore::with_client(redis::Client::open(address)?).try_build().await?)
}

fn serve_rounds(url: &str, api: &str) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new()?;
    let store = runtime.block_on(connect(url))?;
    let router = route::router(|route| route.layer(IdempotencyLayer::new(store.clone())));
    let store = Arc::new(store);
    for line in std::io::stdin().lines() {
        let (callers, length, keys): (usize, Duration, usize) = serde_json::from_str(&line?)?;
        let (store, stop) = (Arc::clone(&store), Stop::After(length));
        let round = match api {
            "http" => runtime.block_on(route::round(router.clone(), callers, stop, keys))?,
            "function" => {
                let call = move |caller, number| charge(Arc::clone(&store), effect::key(0, caller, number % keys));
                runtime.block_on(load::drive(callers, stop, call))?
            }
            case => runtime.block_on(serde_json::from_str::<Case>(case)?.round(store, callers, stop, keys))?,
        };
        println!("{}", serde_json::to_string(&(round.per_second, round.took))?);
    }
    Ok(())
}

fn count(url: &str, is_first: bool, callers: usize, calls: usize) -> Result<(), Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let layer = IdempotencyLayer::new(connect(url).await?).store_timeout(Duration::from_mins(1));
        let keys = if is_first { usize::MAX } else { 1 };
        route::round(route::router(|route| route.layer(layer)), callers, Stop::Calls(calls), keys).await.map(drop)
    })
}

async fn charge(store: Arc<ValkeyStore>, order: String) -> Result<(), Failure> {
    let key = IdempotencyKey::new(&order)?;
    let claim = store.claim(&key, Duration::from_secs(30)).fingerprint("bench.charge", b"4200").json();
    match claim.execute_or_replay(Duration::from_hours(24), |_| async { Ok(effect::effect(&order).await) }).await? {
        ExecutionOutcome::Executed(receipt) | ExecutionOutcome::Replayed(receipt)
            if effect::is_receipt(&receipt, &order) =>
        {
            Ok(())
        }
        _ => Err("a call did not return its result".into()),
    }
}

impl Library for Arc<ValkeyStore> {
    async fn call<T: Shape>(&self, key: &str, input: &T) -> Result<T, Failure> {
        let key = IdempotencyKey::new(key)?;
        // The crate compares bytes, so its caller has to serialize a typed input.
        let claim = self.claim(&key, Duration::from_secs(30)).fingerprint("bench.charge", &serde_json::to_vec(input)?);
        match claim.json().execute_or_replay(Duration::from_hours(24), |_| async { Ok(sized::echo(input)) }).await? {
            ExecutionOutcome::Executed(result) | ExecutionOutcome::Replayed(result) => Ok(result),
            _ => Err("a call did not return its result".into()),
        }
    }

    fn protect(&self, route: MethodRouter) -> MethodRouter {
        route.layer(IdempotencyLayer::new(ValkeyStore::clone(self)))
    }
}
