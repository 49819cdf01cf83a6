//! An apalis worker for the manual's background job, whose queue is `jobs.db` in the working directory.
//!
//! With the argument `recipe`, it runs the recipe. With `plain`, it returns idem's error to apalis instead.

include!("../../../../../examples/recipes/background_job.rs");

use std::path::Path;
use std::sync::OnceLock;
use std::{env, io, process, thread};

use anyhow::Context as _;
use apalis::prelude::{TaskSink as _, WorkerBuilder};
use apalis_sqlite::{Config, SqlitePool, SqliteStorage};
use idem::{Engine, RedisStore};

static POOL: OnceLock<SqlitePool> = OnceLock::new();

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Receipt {
    order: u64,
}

async fn deliver(job: &Receipt) -> anyhow::Result<()> {
    if Path::new("hang").exists() {
        println!("hung {}", job.order);
        std::future::pending::<()>().await;
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    println!("delivered {}", job.order);
    Ok(())
}

fn storage() -> SqliteStorage<Receipt> {
    // With the default of 30 seconds, it varies whether a crashed job returns before its lease has expired.
    let config = Config::default().heartbeat_interval(Duration::from_secs(2));
    SqliteStorage::new(POOL.get().expect("`main` has connected")).with_config(config)
}

async fn enqueue(job: Receipt) -> anyhow::Result<()> {
    Ok(storage().push(job).await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // The test holds the other end, so that no worker outlives it.
    thread::spawn(|| {
        let _ = io::stdin().read_line(&mut String::new());
        process::exit(1);
    });
    let follows_recipe = env::args().nth(1).context("name a handler")? == "recipe";
    let engine = Engine::new(RedisStore::from_url(&env::var("REDIS_URL")?)?);
    idem::install(engine.clone())?;
    let pool = SqlitePool::connect("sqlite:jobs.db").await?;
    POOL.get_or_init(|| pool);

    let handler =
        move |job: Receipt| async move { if follows_recipe { perform(job).await } else { send_receipt(&job).await } };
    let worker = WorkerBuilder::new(format!("worker-{}", process::id())).backend(storage()).build(handler);
    let signal = idem::shutdown_signal()?;
    let stop = async {
        signal.await;
        Ok::<(), io::Error>(())
    };
    let result = worker.run_until(stop).await;
    engine.shutdown(Duration::from_secs(20)).await;
    Ok(result?)
}
