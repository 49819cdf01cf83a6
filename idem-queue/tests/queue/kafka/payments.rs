//! Charges payments from Apache Kafka, with Redis as the store, while workers and the broker are killed.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;

use idem::{Engine, RedisStore, idempotent};
use idem_queue::{Consumer, Message, json};
use test_support::{Client, KafkaServer, RedisServer, Reply};
use tokio::time::sleep;

use super::apache::{Apache, EAGER};
use crate::suite::Broker;
use crate::worker::Worker;
use crate::{AppError, ms, until};

const PAYMENTS: u32 = 3000;
const KILLS: u32 = 8;

/// Appends `<payment> <is_takeover>` to a list on another server, which stands in for the payment provider.
#[idempotent(name = "kafka.charge", key = payment, lease = "2s")]
async fn charge(provider: u16, payment: u32) -> Result<(), AppError> {
    let entry = format!("{payment} {}", idem::Attempt::current().is_takeover());
    Client::connect(provider).unwrap().call(&["RPUSH", "charges", &entry]).unwrap();
    // Widens the window in which a kill falls between the side effect and its record.
    sleep(ms(15)).await;
    Ok(())
}

fn charges(provider: &RedisServer) -> Vec<(u32, bool)> {
    let Ok(Reply::Array(entries)) = provider.command(&["LRANGE", "charges", "0", "-1"]) else { panic!("no list") };
    let parse = |entry: &str| entry.split_once(' ').map(|(n, flag)| (n.parse().unwrap(), flag == "true"));
    entries.iter().map(|entry| parse(&entry.text().unwrap()).unwrap()).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn no_payment_is_lost_and_every_second_charge_is_a_takeover() {
    if let Some([servers, topic, store, provider]) = Worker::arguments() {
        let mut broker = Apache::named(&servers, &topic, EAGER);
        let provider = provider.parse().unwrap();
        // By default, each kill would stop the group for 45 seconds.
        broker.config.set("session.timeout.ms", "6000").set("heartbeat.interval.ms", "1000");
        idem::install(Engine::new(RedisStore::from_url(&store).unwrap())).unwrap();
        let result = Consumer::new(broker.member()).run(json(|n| charge(provider, n)), pending::<()>()).await;
        Client::connect(provider).unwrap().call(&["SET", "stopped", &format!("{result:?}")]).unwrap();
        return;
    }
    let mut server = KafkaServer::start().unwrap();
    let store = RedisServer::start().unwrap();
    let provider = RedisServer::start().unwrap();
    let broker = Apache::on(&server, EAGER);
    // Every third payment is sent again with another key, so that most duplicates race on another partition.
    let copies = (0..PAYMENTS).flat_map(|n| (0..=u32::from(n % 3 == 0)).map(move |copy| (n, copy)));
    let messages: Vec<_> =
        copies.map(|(n, copy)| Message::new(n.to_string()).with_key(format!("{n}/{copy}"))).collect();
    assert_eq!(messages.len(), 4000);
    broker.publish(&messages).await;

    let arguments =
        [&*server.bootstrap_servers(), &broker.topic, &store.url(), &provider.port().to_string()].map(str::to_owned);
    let spawn = || Worker::spawn(&arguments.each_ref().map(String::as_str));
    let count = || provider.command(&["LLEN", "charges"]).unwrap().int().unwrap();
    let mut workers = VecDeque::from([spawn(), spawn(), spawn()]);
    for kill in 1..=KILLS {
        // Counts from now, so that a kill does not fall into the previous one's rebalance.
        let target = (count() + 150).min(PAYMENTS.into());
        until(async || count() >= target).await;
        if kill == KILLS / 2 {
            server.restart().unwrap();
        } else {
            workers.pop_front();
            workers.push_back(spawn());
        }
    }
    until(async || broker.backlog().await == 0).await;
    drop(workers);

    let charges = charges(&provider);
    let mut paid = BTreeSet::new();
    for (payment, is_takeover) in &charges {
        assert!(paid.insert(*payment) || *is_takeover, "payment {payment} was repeated without a takeover");
    }
    println!("{} repeats, {} takeovers", charges.len() - paid.len(), charges.iter().filter(|it| it.1).count());
    assert!(paid.into_iter().eq(0..PAYMENTS));
    assert!(charges.len() > PAYMENTS as usize, "the kills interrupt some payments");
    assert_eq!(provider.command(&["GET", "stopped"]).unwrap().text(), None, "no worker stops by itself");
    assert_eq!(broker.redrive(usize::MAX).await, 0);
}
