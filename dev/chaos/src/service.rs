//! The service that a chaos worker runs. Even keys use the attribute, and odd keys use the HTTP layer.

use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{Request, StatusCode};
use axum::routing::post;
use axum::{Extension, Json, Router};
use idem::http::IdempotencyLayer;
use idem::postgres::PostgresStore;
use idem::redis::RedisStoreBuilder;
use idem::{Attempt, Engine, OnUnrecorded, Outcome, RedisStore, SqliteStore, idempotent};
use serde::{Deserialize, Serialize};
use sqlx::postgres::PgPoolOptions;
use sqlx::{PgConnection, PgPool};
use test_support::MASTER_NAME;
use test_support::Out;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::runtime::Builder;
use tokio::sync::Semaphore;
use tower::ServiceExt;

use super::journal::{CallId, Entry, LEASE, Reply, Step, Writer, now};
use super::options::{Choice, Options};
use super::payment::Scenario;
use super::provider::Client;
use super::setup::Setup;
use super::shop::Shop;
use super::{rollout, shipping};
use crate::error::{CallError, Error};

/// The line that a worker prints when it accepts jobs.
pub(crate) const READY: &str = "ready";

const POOL_SIZE: u8 = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    setup: Setup,
    options: Options,
    worker: usize,
    journal: PathBuf,
    provider: PathBuf,
    #[arg(long)]
    without_at_most_once: bool,
    #[arg(required = true)]
    urls: Vec<String>,
}

/// One line of a worker's standard input.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Job(pub(super) CallId, pub(super) Work);

/// What the body does if it runs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Work {
    /// Performs the side effect, then takes this many milliseconds to return.
    Take(u64),
    Decline,
    /// Like a short `Take`, but the caller drops the call after polling it this many times.
    Cancel(u8),
    /// Charges or refunds, depending on the key.
    Pay(Scenario),
}

/// A body's result, with padding that makes it worth compressing.
#[derive(Debug, Serialize, Deserialize)]
struct Receipt {
    call: CallId,
    padding: String,
}

struct Service {
    setup: Setup,
    worker: usize,
    journal: Writer,
    transactions: Semaphore,
}

impl Service {
    fn log(&self, call: CallId, step: Step) {
        self.journal.log(self.worker, call, step);
    }

    /// Runs a call in its own task, and logs its reply or its panic.
    fn spawn(self: &Arc<Self>, call: CallId, calling: impl Future<Output = Reply> + Send + 'static) {
        let task = tokio::spawn(calling);
        let service = Arc::clone(self);
        tokio::spawn(async move {
            let reply = task.await.unwrap_or_else(|panic| Reply::Unexpected(panic.to_string()));
            service.log(call, Step::Returned(reply));
        });
    }

    async fn body(&self, Job(call, work): Job) -> Result<Receipt, CallError> {
        let millis = match work {
            Work::Take(millis) => millis,
            Work::Cancel(_) => 5,
            Work::Pay(_) => unreachable!("the shop handles payments"),
            Work::Decline => {
                self.log(call, Step::Declined);
                return Err(CallError::Declined);
            }
        };
        let attempt = Attempt::current();
        let identity = attempt.identity().text().to_owned();
        let fence = attempt.fence().get();
        let takeover = attempt.is_takeover();
        self.log(call, Step::Effect { fence, attempt: attempt.number(), takeover, identity });
        tokio::time::sleep(Duration::from_millis(millis)).await;
        self.log(call, Step::Finished);
        Ok(Receipt { call, padding: "-".repeat(200) })
    }

    async fn report_stalls(self: Arc<Self>) {
        let mut start = now();
        loop {
            // These take a quarter of a lease. Many short delays add up, as they do for a call.
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_micros(LEASE.unsigned_abs() / 40)).await;
            }
            let end = now();
            if end - start > LEASE / 2 {
                self.journal.append(&Entry::Stall { worker: self.worker, start, end });
            }
            start = end;
        }
    }
}

/// Returns the identity of a call to [`charge`].
pub(super) fn charge_identity(key: u32) -> String {
    format!("chaos.charge::{key}")
}

#[idempotent(name = "chaos.charge", key = key, skip(service, job))]
async fn charge(service: &Service, key: u32, job: Job) -> Result<Outcome<Receipt>, CallError> {
    Ok(service.body(job).await?.into())
}

/// Replaces [`charge`] after the first phase of a migration.
#[idempotent(name = "chaos.pay", key = key, engine = engine, skip(engine, service, job))]
async fn pay(engine: &Engine, service: &Service, key: u32, job: Job) -> Result<Outcome<Receipt>, CallError> {
    Ok(service.body(job).await?.into())
}

#[idempotent(name = "chaos.book", key = key, tx = tx, skip(service, job))]
async fn book(tx: &mut PgConnection, service: &Service, key: u32, job: Job) -> Result<Outcome<Receipt>, CallError> {
    sqlx::query("INSERT INTO effects VALUES ($1)").bind(i64::from(job.0.number)).execute(tx).await?;
    Ok(service.body(job).await?.into())
}

async fn transact(pool: &PgPool, service: &Service, job: Job) -> Result<Outcome<Receipt>, CallError> {
    // Sheds load in front of the pool. The pool's own timeout would abandon half-open connections, and a slow server
    // would then spend its time on those instead of recovering.
    let admitted = tokio::time::timeout(Duration::from_secs(1), service.transactions.acquire()).await;
    let _permit = admitted.map_err(|_| sqlx::Error::PoolTimedOut)?;
    let mut tx = pool.begin().await?;
    let outcome = book(&mut tx, service, job.0.key, job).await?;
    if service.setup == Setup::Outbox && !outcome.is_replayed() {
        shipping::order(&mut tx, job.0.key).await?;
    }
    tx.commit().await?;
    Ok(outcome)
}

async fn handle(
    State(service): State<Arc<Service>>,
    Extension(job): Extension<Job>,
) -> Result<Json<Receipt>, StatusCode> {
    service.body(job).await.map(Json).map_err(|_| StatusCode::BAD_GATEWAY)
}

async fn request(router: Router, job: Job) -> Result<Reply, axum::BoxError> {
    let request =
        Request::post("/charges").header("idempotency-key", format!("order-{:030}", job.0.key)).extension(job);
    let response = router.oneshot(request.body(Body::empty())?).await?;
    let status = response.status();
    let body = to_bytes(response.into_body(), 4096).await?;
    Ok(match status {
        StatusCode::OK => Reply::Stored { of: serde_json::from_slice::<Receipt>(&body)?.call },
        StatusCode::BAD_GATEWAY => Reply::Declined,
        _ => {
            let problem: serde_json::Value = serde_json::from_slice(&body)?;
            let (_, kind) = problem["type"].as_str().and_then(|uri| uri.rsplit_once('#')).ok_or("no problem type")?;
            Reply::of_error(kind, format!("{status}: {kind}"))
        }
    })
}

fn reply(result: Result<Outcome<Receipt>, CallError>) -> Reply {
    match result {
        Ok(outcome) if outcome.is_durable() => Reply::Stored { of: outcome.call },
        Ok(outcome) => Reply::Unconfirmed { of: outcome.call },
        Err(CallError::Declined) => Reply::Declined,
        Err(CallError::Sql(error)) => Reply::Failed(error.to_string()),
        Err(CallError::Idem(error)) => Reply::of_error(error.kind().as_str(), format!("{error:?}")),
    }
}

/// Builds the engine, or one for each phase of a migration, and, for `tx`, the application's pool.
fn connect(Args { setup, options, worker, urls, .. }: &Args) -> Result<(Vec<Engine>, Option<PgPool>), axum::BoxError> {
    let pool = || PgPoolOptions::new().max_connections(POOL_SIZE.into()).connect_lazy(&urls[0]);
    let builder = match setup {
        // Workers with and without group commit share the table.
        Setup::Postgres if *worker > 0 => options.engine(*setup, PostgresStore::new(&pool()?).group_commit()),
        Setup::Postgres | Setup::Tx | Setup::Outbox => options.engine(*setup, PostgresStore::new(&pool()?)),
        Setup::Sentinel | Setup::SentinelReplicated => {
            options.engine(*setup, RedisStore::from_sentinels(urls, &format!("redis://{MASTER_NAME}"))?)
        }
        // With the default timeout, calls would outlast the faults instead of failing.
        Setup::Sqlite => options.engine(*setup, SqliteStore::open(&urls[0])?).store_timeout(Duration::from_secs(1)),
        Setup::Migration => return Ok((rollout::engines(&urls[0], &urls[urls.len() - 1], options)?, None)),
        // This setup loses its data on purpose.
        Setup::Redis => options.engine(*setup, RedisStoreBuilder::from_url(&urls[0])?.allow_data_loss().build()?),
        _ => options.engine(*setup, RedisStore::from_url(&urls[0])?),
    };
    Ok((vec![builder.build()?], setup.is_transactional().then(pool).transpose()?))
}

/// Runs `call`, unless its job cancels it. Counting polls reaches each await point regardless of the host's speed.
async fn cancellable(Job(id, work): Job, call: impl Future<Output = Reply>) -> Reply {
    let mut call = pin!(call);
    let Work::Cancel(mut polls) = work else { return call.await };
    poll_fn(|cx| {
        polls -= 1;
        match call.as_mut().poll(cx) {
            Poll::Pending if polls == 0 && id.key % 2 == 0 => Poll::Ready(Reply::Cancelled),
            Poll::Pending if polls == 0 => Poll::Ready(Reply::Disconnected),
            poll => poll,
        }
    })
    .await
}

pub(crate) fn run(args: &Args) -> Result<(), Error> {
    let mut runtime =
        if args.options.has(Choice::Threads) { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    runtime.worker_threads(2).enable_all().build()?.block_on(serve(args))
}

fn open_shop(args: &Args) -> Result<Arc<Shop>, Error> {
    let shop = Arc::new(Shop {
        worker: args.worker,
        journal: Writer::open(&args.journal)?,
        provider: Client::new(args.provider.clone()),
        without_at_most_once: args.without_at_most_once,
    });
    if args.setup.has_payments() {
        tokio::spawn(Arc::clone(&shop).settle_refunds());
    }
    Ok(shop)
}

async fn serve(args: &Args) -> Result<(), Error> {
    let (engines, pool) = connect(args).map_err(Error::Setup)?;
    let service = Arc::new(Service {
        setup: args.setup,
        worker: args.worker,
        journal: Writer::open(&args.journal)?,
        transactions: Semaphore::new(POOL_SIZE.into()),
    });
    let router = |(phase, engine): (usize, &Engine)| {
        // With this policy, a 200 response means that the result is stored at the durability level.
        let layer = IdempotencyLayer::shared(engine).policy(engine.policy().on_unrecorded(OnUnrecorded::Fail));
        let layer = layer.name(rollout::HTTP_NAMES[if args.setup == Setup::Migration { phase.min(1) } else { 0 }]);
        Router::new().route("/charges", post(handle).layer(layer)).with_state(Arc::clone(&service))
    };
    let routers: Vec<Router> = engines.iter().enumerate().map(router).collect();
    idem::install(engines[0].clone()).map_err(Error::setup)?;
    tokio::spawn(Arc::clone(&service).report_stalls());
    if args.setup == Setup::Outbox {
        shipping::spawn(&args.urls[0], &args.urls[args.urls.len() - 1])?;
    }
    let shop = open_shop(args)?;
    Out::Stdout.line(READY);

    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let job @ Job(call, work) = serde_json::from_str(&line)?;
        service.log(call, Step::Called);
        if let Work::Pay(scenario) = work {
            service.spawn(call, Arc::clone(&shop).handle(call, scenario));
            continue;
        }
        let phase = if args.setup == Setup::Migration { rollout::phase(args.worker, call.key, now()) } else { 0 };
        let engine = engines[phase].clone();
        let router = routers[phase].clone();
        let callee = Arc::clone(&service);
        let pool = pool.clone();
        let calling = Box::pin(async move {
            match pool {
                Some(pool) => reply(transact(&pool, &callee, job).await),
                None if call.key % 2 == 0 && phase > 0 => reply(pay(&engine, &callee, call.key, job).await),
                None if call.key % 2 == 0 => reply(charge(&callee, call.key, job).await),
                None => request(router, job).await.unwrap_or_else(|error| Reply::Unexpected(error.to_string())),
            }
        });
        service.spawn(call, cancellable(job, calling));
    }
    Ok(())
}
