//! An open-loop load of 1.5 times the capacity of the store's link, from callers with and without a deadline.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::routing::post;
use idem::http::IdempotencyLayer;
use idem::{Engine, RedisStore, idempotent};
use serde::Serialize;
use test_support::{Direction, Proxy, RedisServer};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

use super::{SHUTDOWN, blocked_keys};
use crate::effect;
use crate::failure::Failure;
use crate::load::{Stop, drive, per_second};
use crate::open_loop::offer;

/// In bits per second. It makes the store the bottleneck, and leaves the client time to start and refuse the excess
/// calls.
const BANDWIDTH: u64 = 4_000_000;
const BODY: Duration = Duration::from_secs(1);
/// The queue grows until the first callers give up, which takes longer if the capacity was underestimated.
const WARM_UP: Duration = Duration::from_secs(18);
const MEASURED: Duration = Duration::from_secs(6);

#[derive(Clone, Copy)]
enum Caller {
    Function,
    Detached,
    NamedRoute,
    UnnamedRoute,
}

const CALLERS: [(Caller, &str, Duration); 5] = [
    (Caller::Function, "Function", Duration::from_secs(3)),
    // With this deadline, callers give up during their bodies before the refusals begin.
    (Caller::Function, "Function", Duration::from_millis(1500)),
    (Caller::Detached, "Function with `detach`", Duration::from_secs(2)),
    (Caller::NamedRoute, "Named route", Duration::from_secs(2)),
    (Caller::UnnamedRoute, "Unnamed route", Duration::from_secs(3)),
];

#[derive(Serialize)]
pub(crate) struct Sustained(Vec<Row>);

/// Rates are per second, after the warm-up. The counts include it.
#[derive(Serialize)]
struct Row {
    caller: &'static str,
    deadline_seconds: f64,
    capacity: f64,
    answered: f64,
    refused: f64,
    late: f64,
    ratio: f64,
    calls: usize,
    cancelled_bodies: usize,
    blocked: usize,
}

/// What a caller gets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Answered,
    Refused,
    Late,
}

#[derive(Clone)]
struct Work {
    length: Duration,
    unfinished: Arc<AtomicUsize>,
}

impl Work {
    async fn run(&self, order: &str) -> String {
        self.unfinished.fetch_add(1, Relaxed);
        sleep(self.length).await;
        self.unfinished.fetch_sub(1, Relaxed);
        effect::effect(order).await
    }
}

#[idempotent(name = "bench.attached", key = order, engine = engine, skip(engine, work))]
async fn attached(engine: &Engine, work: &Work, order: &str) -> Result<String, idem::Error> {
    Ok(work.run(order).await)
}

#[idempotent(name = "bench.detached", key = order, engine = engine, skip(engine, work), detach)]
async fn detached(engine: &Engine, work: &Work, order: &str) -> Result<String, idem::Error> {
    Ok(work.run(order).await)
}

async fn handle(State(work): State<Work>, headers: HeaderMap) -> Result<String, StatusCode> {
    let order = headers.get("idempotency-key").and_then(|key| key.to_str().ok());
    Ok(work.run(order.ok_or(StatusCode::BAD_REQUEST)?).await)
}

#[derive(Clone)]
struct Service {
    caller: Caller,
    engine: Engine,
    work: Work,
    router: Router,
}

impl Service {
    async fn start(caller: Caller, url: &str, length: Duration) -> Result<Self, Failure> {
        let engine = Engine::new(RedisStore::from_url(url)?);
        let work = Work { length, unfinished: Arc::default() };
        engine.ready().await?;
        let layer = IdempotencyLayer::shared(&engine);
        let layer = if matches!(caller, Caller::NamedRoute) { layer.name("bench.route") } else { layer };
        let router = Router::new().route("/charges", post(handle).layer(layer)).with_state(work.clone());
        Ok(Self { caller, engine, work, router })
    }

    /// Makes a first call. Fails unless it returns its receipt, or an error that asks for a retry.
    async fn call(self, order: String) -> Result<End, Failure> {
        let result = match self.caller {
            Caller::Function => attached(&self.engine, &self.work, &order).await,
            Caller::Detached => detached(&self.engine, &self.work, &order).await,
            Caller::NamedRoute | Caller::UnnamedRoute => {
                let request = Request::post("/charges").header("idempotency-key", &order).body(Body::empty())?;
                let (head, body) = self.router.oneshot(request).await?.into_parts();
                if head.status == StatusCode::SERVICE_UNAVAILABLE && head.headers.contains_key(header::RETRY_AFTER) {
                    return Ok(End::Refused);
                }
                Ok(String::from_utf8(to_bytes(body, usize::MAX).await?.into())?)
            }
        };
        match result {
            Ok(receipt) if effect::is_receipt(&receipt, &order) => Ok(End::Answered),
            Err(error) if error.is_retryable() => Ok(End::Refused),
            other => Err(format!("expected a receipt or a retryable error, got {other:?}").into()),
        }
    }
}

pub(crate) fn measure(runtime: &Runtime) -> Result<Sustained, Failure> {
    let server = RedisServer::start()?;
    let link = Proxy::start(server.port())?;
    link.throttle(Direction::ToServer, BANDWIDTH);
    let rows = CALLERS.into_iter().map(|caller| runtime.block_on(overload(&server, &link.url(), caller)));
    rows.collect::<Result<_, _>>().map(Sustained)
}

/// Returns the throughput of a closed loop with empty bodies.
async fn capacity(caller: Caller, url: &str) -> Result<f64, Failure> {
    let service = Service::start(caller, url, Duration::ZERO).await?;
    // Otherwise, every caller sends the script to a new server, which takes a fifth of the measured time on this link.
    service.clone().call(effect::key(2, 0, 0)).await?;
    let call = move |caller, number| {
        let call = service.clone().call(effect::key(0, caller, number));
        async { if call.await? == End::Answered { Ok(()) } else { Err("a call failed without overload".into()) } }
    };
    Ok(drive(64, Stop::After(Duration::from_secs(3)), call).await?.per_second)
}

async fn overload(
    server: &RedisServer,
    url: &str,
    (caller, name, deadline): (Caller, &'static str, Duration),
) -> Result<Row, Failure> {
    eprintln!("  {name}, with a deadline of {deadline:?}");
    server.command(&["FLUSHALL"])?;
    let capacity = capacity(caller, url).await?;
    let service = Service::start(caller, url, BODY).await?;
    // The load continues until the measured calls have ended, so that these gain nothing from its end.
    let calls = offer(1.5 * capacity, WARM_UP + MEASURED + deadline, |number| {
        let call = timeout(deadline, service.clone().call(effect::key(1, 0, number)));
        async { call.await.unwrap_or(Ok(End::Late)) }
    });
    let ends = calls.await?;
    service.engine.shutdown(SHUTDOWN).await;
    let measured = || ends.iter().filter(|(started, _)| (WARM_UP..WARM_UP + MEASURED).contains(started));
    let [answered, refused, late] = [End::Answered, End::Refused, End::Late]
        .map(|kind| per_second(measured().filter(|(_, end)| *end == kind).count(), MEASURED));
    Ok(Row {
        caller: name,
        deadline_seconds: deadline.as_secs_f64(),
        capacity,
        answered,
        refused,
        late,
        ratio: answered / capacity,
        calls: ends.len(),
        cancelled_bodies: service.work.unfinished.load(Relaxed),
        blocked: blocked_keys(server).await?,
    })
}

impl fmt::Display for Sustained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| Caller | Deadline | Capacity/s | Answered/s | Refused/s | Late/s | Answered / capacity ")?;
        writeln!(f, "| All calls | Bodies cancelled | Keys left blocked |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|")?;
        for row in &self.0 {
            let Row { caller, deadline_seconds, capacity, answered, refused, late, ratio, .. } = row;
            write!(f, "| {caller} | {deadline_seconds} s | {capacity:.0} | {answered:.0} | {refused:.0} | {late:.0} ")?;
            writeln!(f, "| {ratio:.2} | {} | {} | {} |", row.calls, row.cancelled_bodies, row.blocked)?;
        }
        Ok(())
    }
}
