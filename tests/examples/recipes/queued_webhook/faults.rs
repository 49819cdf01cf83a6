//! The queued recipe during faults of Redis, with a sender that hangs up early and never redelivers.

use std::collections::BTreeSet;

use super::*;
use crate::log::Log;

const SECOND: Duration = Duration::from_secs(1);

struct Service {
    server: RedisServer,
    events: Events,
    tasks: TaskTracker,
}

impl Service {
    async fn start() -> Self {
        let server = RedisServer::builder().option("appendonly", "yes").start().expect("a server");
        let events = open_events(Client::open(server.url()).expect("a URL")).await.expect("a publisher");
        Self { server, events, tasks: TaskTracker::new() }
    }

    /// Sends one event a second, and hangs up after at most a second.
    async fn send(&self, count: usize) {
        for number in 0..count {
            let receiving = receive(State((self.events.clone(), self.tasks.clone())), number.to_string().into());
            let _ = tokio::join!(timeout(SECOND, receiving), sleep(SECOND));
        }
    }

    /// Waits for the tracker as the manual says, and returns how many distinct events are queued when the process exits.
    async fn exit(&self) -> usize {
        self.tasks.close();
        timeout(2 * LIMIT, self.tasks.wait()).await.expect("the tasks give up");
        let mut redis = Client::open(self.server.url()).and_then(|client| client.get_connection()).expect("a client");
        let entries: Vec<(String, HashMap<String, String>)> =
            cmd("XRANGE").arg((STREAM, "-", "+")).query(&mut redis).expect("the entries");
        entries.iter().map(|(_, fields)| &fields["payload"]).collect::<BTreeSet<_>>().len()
    }
}

#[tokio::test]
async fn no_event_is_lost_in_a_failover_even_if_the_process_stops_meanwhile() {
    let service = Service::start().await;
    // The address leads to a replica until the failover has finished.
    let primary = RedisServer::start().unwrap();
    primary.freeze().unwrap();
    run(&service.server, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    service.send(3).await;
    let finishing = async {
        sleep(SECOND).await;
        run(&service.server, "REPLICAOF NO ONE");
    };
    assert_eq!(tokio::join!(service.exit(), finishing).0, 3);
}

#[tokio::test]
#[ignore = "slow"]
async fn no_event_is_lost_in_an_outage_of_20_seconds() {
    let service = Service::start().await;
    service.server.kill().unwrap();
    service.send(20).await;
    service.server.restart().unwrap();
    assert_eq!(service.exit().await, 20);
}

#[tokio::test]
#[ignore = "slow"]
async fn no_event_is_lost_in_a_stall_of_30_seconds() {
    let service = Service::start().await;
    service.server.freeze().unwrap();
    service.send(30).await;
    service.server.thaw().unwrap();
    assert_eq!(service.exit().await, 30);
}

#[tokio::test]
#[ignore = "slow"]
async fn each_event_that_a_full_redis_refuses_is_logged() {
    let (log, _logging) = Log::start();
    let service = Service::start().await;
    run(&service.server, "CONFIG SET maxmemory 1");
    service.send(3).await;
    assert_eq!(service.exit().await, 0);
    let text = log.text();
    let errors = text.lines().filter(|line| line.contains("ERROR") && line.contains("an event may be lost"));
    assert_eq!(errors.filter(|line| line.contains("maxmemory")).count(), 3, "{text}");
}
