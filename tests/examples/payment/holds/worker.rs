//! A worker process, which runs the example.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, io};

use idem::postgres::PostgresStore;
use idem::{Engine, Policy};
use sqlx::postgres::PgPoolOptions;
use sqlx::{Executor as _, PgPool};
use tokio::io::AsyncReadExt as _;
use tokio::time::sleep;

use crate::clients::Client;
use crate::plain::service::{PayError, Payments};
use crate::shop::{Shop, logger};
use crate::socket;

/// Shorter than the default to save time, but long enough that only a kill ends a lease on a loaded machine.
pub(super) const LEASE: Duration = Duration::from_secs(12);
/// The worker that runs the job. Its pool is idle and it is never killed, so its last round can finish every order.
pub(super) const JOB: usize = 0;

/// A worker is this test program, in which one test calls [`run_if_requested`].
const TEST: &str = "holds::the_payment_holds_with_a_racing_webhook";
const ID: &str = "PAYMENT_WORKER";
const DIRECTORY: &str = "PAYMENT_DIRECTORY";
const URL: &str = "PAYMENT_DATABASE_URL";

pub(super) fn command(shop: &Shop, id: usize) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", TEST, "--ignored", "--nocapture"]);
    command.env(ID, id.to_string()).env(DIRECTORY, shop.dir.path()).env(URL, shop.server.url());
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    command
}

pub(super) fn socket(directory: &Path, id: usize) -> PathBuf {
    directory.join(format!("worker-{id}"))
}

/// If this process is a worker, serves requests until it is killed or its parent has ended.
pub(super) async fn run_if_requested() {
    let Ok(id) = env::var(ID) else { return };
    let id = id.parse().unwrap();
    let directory = PathBuf::from(env::var(DIRECTORY).unwrap());
    logger().with_writer(io::stderr).init();

    let url = env::var(URL).unwrap();
    let db = if id == JOB { PgPool::connect_lazy(&url).unwrap() } else { busy_pool(&url) };
    let engine = Engine::builder(PostgresStore::new(&db)).policy(Policy::new().lease(LEASE));
    idem::install(engine.store_timeout(LEASE / 3).build().unwrap()).unwrap();
    let client = Client { socket: directory.join("mock"), worker: id, breakpoint: None };
    let payments = crate::plain::payments(db, client);
    socket::serve(&socket(&directory, id), move |request| handle(payments, request));

    let _ = tokio::io::stdin().read(&mut [0]).await;
    std::process::exit(0);
}

/// Returns a pool whose connections are often held for longer than a query waits for one.
fn busy_pool(url: &str) -> PgPool {
    let options = PgPoolOptions::new().max_connections(2).acquire_timeout(Duration::from_millis(400));
    let pool = options.connect_lazy(url).unwrap();
    for _ in 0..2 {
        let pool = pool.clone();
        tokio::spawn(async move {
            loop {
                let _ = pool.execute("SELECT pg_sleep(random() * 0.7)").await;
                sleep(Duration::from_millis(rand::random_range(0..100))).await;
            }
        });
    }
    pool
}

/// Replies with `Ok`, or with the name of the error.
async fn handle(payments: Payments, request: String) -> String {
    let result = match request.split(' ').collect::<Vec<_>>()[..] {
        ["job"] => payments.finish_pending().await,
        ["pay", reference] => payments.webhook(reference).await,
        ["pay", reference, card] => {
            let (tenant, order) = reference.split_once('/').unwrap().1.split_once('/').unwrap();
            payments.for_tenant(tenant.parse().unwrap()).pay(order, Some(card)).await.map(drop)
        }
        _ => panic!("unknown request: {request}"),
    };
    match result {
        Ok(()) => "Ok".to_owned(),
        // Only the recovery delay is this long.
        Err(PayError::Idem(error)) if error.retry_after().is_some_and(|delay| delay > 2 * LEASE) => {
            "Blocked".to_owned()
        }
        Err(PayError::Idem(error)) => format!("{:?}", error.kind()),
        Err(PayError::Db(sqlx::Error::PoolTimedOut)) => "PoolTimedOut".to_owned(),
        Err(PayError::Db(_)) => "Db".to_owned(),
        Err(error) => format!("{error:?}"),
    }
}
