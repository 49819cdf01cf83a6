//! Books payments from a Redis stream in Postgres while workers are killed, once with idem and once without.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use idem::queue::{Message, Publisher, RedisStreamsPublisher};
use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, Value, cmd};
use serde::Serialize;
use sqlx::{Connection, PgConnection};
use test_support::{Out, Postgres, RedisServer, postgres, redis_server};

use crate::booker::{DELIVERIES, GROUP, STREAM, SUPPRESSED, connect};
use crate::charge::Order;
use crate::error::Error;
use crate::process::Worker;

const PAYMENTS: u32 = 1000;
/// Payments are published in this many batches, and one worker is killed during each.
const KILLS: u32 = 20;
const BATCH: u32 = PAYMENTS / KILLS;
/// One payment in this many is published twice, as if the producer had retried.
const DUPLICATE_EVERY: usize = 10;
const WORKERS: usize = 2;
const LIMIT: Duration = Duration::from_mins(2);

/// The results of both runs, counted in the database.
#[derive(Debug, Serialize)]
pub(crate) struct Bookings {
    with_idem: Side,
    without: Side,
}

#[derive(Debug, Serialize)]
struct Side {
    payments: u64,
    deliveries: u32,
    kills: u32,
    /// The number of duplicates that received the receipt of the first booking.
    suppressed: u32,
    bookings: i64,
    /// The number of bookings for payments that were already booked.
    repeated: i64,
}

/// Runs both variants, or returns `None` if a server is not installed.
#[tokio::main]
pub(crate) async fn run(out: Out) -> Result<Option<Bookings>, Error> {
    if postgres::find().is_none() || redis_server::find().is_none() {
        out.line("\nSkipped the payments in Postgres: they need postgres and redis-server on this machine");
        return Ok(None);
    }
    let server = Postgres::start(&[])?;
    out.line(format_args!("\nPayments from a Redis stream, booked in a private Postgres on port {}", server.port()));
    let mut connection = PgConnection::connect(&server.url()).await?;
    sqlx::raw_sql(idem::postgres::SCHEMA).execute(&mut connection).await?;
    let with_idem = play(&server, &mut connection, false).await?;
    let without = play(&server, &mut connection, true).await?;
    Ok(Some(Bookings { with_idem, without }))
}

async fn play(server: &Postgres, connection: &mut PgConnection, is_bare: bool) -> Result<Side, Error> {
    let table = "DROP TABLE IF EXISTS bookings; CREATE TABLE bookings (order_id text NOT NULL, cents bigint NOT NULL)";
    sqlx::raw_sql(table).execute(&mut *connection).await?;
    let broker = RedisServer::start()?;
    let mut redis = connect(&broker.url()).await?;
    let publisher = RedisStreamsPublisher::new(redis.clone());
    let mut workers = VecDeque::new();
    for batch in 0..KILLS {
        while workers.len() < WORKERS {
            workers.push_back(Worker::booker(&server.url(), &broker.url(), is_bare)?);
        }
        let numbers = batch * BATCH..(batch + 1) * BATCH;
        let messages: Result<Vec<_>, _> =
            numbers.clone().chain(numbers.step_by(DUPLICATE_EVERY)).map(payment).collect();
        let halfway = counter(&mut redis, DELIVERIES).await? + BATCH / 2;
        publisher.publish(STREAM, &messages?).await?;
        until(async || Ok(counter(&mut redis, DELIVERIES).await? >= halfway)).await?;
        workers.drain(..1).for_each(Worker::kill);
    }
    until(async || is_drained(&mut redis).await).await?;
    for worker in workers {
        worker.finish()?;
    }
    let count = sqlx::query_as("SELECT count(*), count(*) - count(DISTINCT order_id) FROM bookings");
    let (bookings, repeated) = count.fetch_one(connection).await?;
    Ok(Side {
        payments: PAYMENTS.into(),
        deliveries: counter(&mut redis, DELIVERIES).await?,
        kills: KILLS,
        suppressed: counter(&mut redis, SUPPRESSED).await?,
        bookings,
        repeated,
    })
}

fn payment(number: u32) -> serde_json::Result<Message> {
    serde_json::to_vec(&Order { id: format!("payment-{number}"), amount_cents: 4200 }).map(Message::new)
}

async fn counter(redis: &mut MultiplexedConnection, name: &str) -> Result<u32, Error> {
    Ok(redis.get::<_, Option<u32>>(name).await?.unwrap_or(0))
}

/// Returns whether every entry has been delivered and acknowledged.
async fn is_drained(redis: &mut MultiplexedConnection) -> Result<bool, Error> {
    type Info = HashMap<String, Value>;
    let stream: Info = cmd("XINFO").arg(("STREAM", STREAM)).query_async(redis).await?;
    let (group,): (Info,) = cmd("XINFO").arg(("GROUPS", STREAM)).query_async(redis).await?;
    Ok(group["last-delivered-id"] == stream["last-generated-id"] && group["pending"] == Value::Int(0))
}

async fn until(mut condition: impl AsyncFnMut() -> Result<bool, Error>) -> Result<(), Error> {
    let started = Instant::now();
    while !condition().await? {
        if started.elapsed() > LIMIT {
            let expected = format!("the group `{GROUP}` to consume its stream");
            return Err(Error::Otherwise { expected, got: format!("a backlog after {LIMIT:?}") });
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

impl Bookings {
    /// Each payment is booked once with idem. Without idem some must be booked twice, or the demo shows nothing.
    pub(crate) fn is_ok(&self) -> bool {
        let is_once = |side: &Side| side.repeated == 0 && u64::try_from(side.bookings) == Ok(side.payments);
        is_once(&self.with_idem) && self.without.repeated > 0
    }

    pub(crate) fn show(&self, out: Out) {
        out.line("");
        out.paragraph(
            "",
            "Payments in Postgres, with duplicate messages and killed workers. suppressed: duplicates that received the stored \
             receipt. repeated: extra bookings of a payment.",
        );
        out.line(format_args!(
            "\n{:<22}{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}",
            "bookings", "payments", "deliveries", "kills", "suppressed", "bookings", "repeated"
        ));
        for (name, side) in [("tx = tx", &self.with_idem), ("without idem", &self.without)] {
            let Side { payments, deliveries, kills, suppressed, bookings, repeated } = side;
            out.line(format_args!(
                "{name:<22}{payments:>12}{deliveries:>12}{kills:>12}{suppressed:>12}{bookings:>12}{repeated:>12}"
            ));
        }
    }
}
