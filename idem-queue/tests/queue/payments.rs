//! Books payments from RabbitMQ in Postgres while workers and the broker are killed.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::future::{pending, ready};

use idem::{Engine, idempotent};
use idem_queue::{Consumer, Message, QueueError, Rules, json};
use sqlx::{PgConnection, PgPool};
use test_support::{Postgres, RabbitMqServer};
use tokio::time::sleep;

use crate::rabbitmq::Rabbit;
use crate::suite::{Broker, consumer};
use crate::worker::Worker;
use crate::{AppError, ms, until};

const PAYMENTS: i32 = 2000;
const KILLS: i64 = 30;

fn is_valid(payment: i32) -> bool {
    payment % 100 != 50
}

#[idempotent(name = "payments.book", key = payment, tx = tx)]
async fn book(tx: &mut PgConnection, payment: i32) -> anyhow::Result<()> {
    insert(tx, payment).await
}

async fn insert(tx: &mut PgConnection, payment: i32) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO bookings VALUES ($1)").bind(payment).execute(tx).await?;
    anyhow::ensure!(is_valid(payment), AppError::Invalid);
    Ok(())
}

async fn work(amqp: &str, database: &str, queue: &str, shutdown: impl Future) -> Result<(), QueueError> {
    let pool = &PgPool::connect(database).await.unwrap();
    let handler = json(|payment| async move {
        let mut tx = pool.begin().await?;
        if queue == "with-idem" { book(&mut tx, payment).await } else { insert(&mut tx, payment).await }?;
        tx.commit().await?;
        // Widens the window in which a kill falls between the commit and the ack.
        sleep(ms(10)).await;
        Ok(())
    });
    let source = Rabbit::connect(amqp, queue).await.open("").await;
    let consumer = Consumer::new(source).concurrency(4).rules(Rules::new().permanent(anyhow::Error::is::<AppError>));
    idem::with_engine(Engine::in_memory(), consumer.run(handler, shutdown)).await
}

/// Returns the booked payments and the dead-lettered ones.
async fn run(server: &mut RabbitMqServer, queue: &str) -> (Vec<i32>, BTreeSet<i32>) {
    let postgres = Postgres::start(&[]).unwrap();
    let pool = PgPool::connect(&postgres.url()).await.unwrap();
    sqlx::raw_sql(idem::postgres::SCHEMA).execute(&pool).await.unwrap();
    sqlx::raw_sql("CREATE TABLE bookings (payment int)").execute(&pool).await.unwrap();
    let booked = async || {
        sqlx::query_scalar::<_, i64>("SELECT count(DISTINCT payment) FROM bookings").fetch_one(&pool).await.unwrap()
    };
    let broker = Rabbit::connect(&server.url(), queue).await;
    broker.open("").await;
    broker.publish(&(0..PAYMENTS * 2).map(|n| Message::new((n / 2).to_string())).collect::<Vec<_>>()).await;

    let mut workers = VecDeque::new();
    for kill in 1..=KILLS {
        workers.resize_with(3, || Worker::spawn(&[&server.url(), &postgres.url(), queue]));
        until(async || booked().await >= kill * 55).await;
        workers.pop_front();
        if kill == KILLS / 2 {
            server.restart().unwrap();
            workers.clear();
        }
    }
    drop(workers);
    let broker = Rabbit::connect(&server.url(), queue).await;
    let is_done = async || booked().await >= 1980 && broker.backlog().await == 0;
    assert!(!is_done().await, "every kill must happen during the run");
    while !is_done().await {
        work(&server.url(), &postgres.url(), queue, until(&is_done)).await.unwrap();
    }

    let dead = RefCell::new(Vec::new());
    let count = broker.ready(".dead").await;
    let collect = json(|payment: i32| {
        dead.borrow_mut().push(payment);
        ready(Ok(()))
    });
    consumer(broker.open(".dead").await).run(collect, until(async || dead.borrow().len() >= count)).await.unwrap();
    let bookings = sqlx::query_scalar("SELECT payment FROM bookings ORDER BY 1").fetch_all(&pool).await.unwrap();
    (bookings, dead.take().into_iter().collect())
}

#[tokio::test]
async fn each_payment_is_booked_once_despite_duplicates_kills_and_a_broker_restart() {
    if let Some([amqp, database, queue]) = Worker::arguments() {
        let result = work(&amqp, &database, &queue, pending::<()>()).await;
        return eprintln!("a worker stopped: {}", result.unwrap_err());
    }
    let mut server = RabbitMqServer::start().unwrap();
    let (valid, invalid): (Vec<_>, Vec<_>) = (0..PAYMENTS).partition(|payment| is_valid(*payment));
    let (bookings, dead) = Box::pin(run(&mut server, "with-idem")).await;
    assert_eq!(bookings, valid);
    assert_eq!(Vec::from_iter(dead), invalid);
    let (unprotected, _) = Box::pin(run(&mut server, "without-idem")).await;
    println!("{} bookings with idem, {} without", bookings.len(), unprotected.len());
    assert!(unprotected.len() > 2 * valid.len(), "the kills add duplicates of their own");
}
