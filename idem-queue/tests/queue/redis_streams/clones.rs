//! Processes that are cloned after their startup, as from a snapshot.

use std::process;

use fork::Fork;
use idem_queue::RedisStreams;
use tokio::runtime::{Builder, Runtime};

use super::{Streams, connect};
use crate::suite::{Broker, next, numbers};
use crate::until;
use crate::worker::Worker;

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Forks, and receives one entry in each process.
fn receive_in_two_clones(url: &str) {
    // This seeds the thread's generator, which the clones then share.
    rand::random::<u64>();
    let role = fork::fork().unwrap();
    runtime().block_on(async { next(&RedisStreams::new(connect(url).await, "q", "g").await.unwrap()).await });
    match role {
        Fork::Parent(child) => assert_eq!(fork::waitpid(child).unwrap(), 0),
        Fork::Child => process::exit(0),
    }
}

#[test]
fn the_clones_of_a_process_have_different_consumer_names() {
    if let Some([url]) = Worker::arguments() {
        return receive_in_two_clones(&url);
    }
    runtime().block_on(async {
        let broker = Streams::start().await;
        broker.open("q", 3000).await;
        broker.publish(&numbers(2)).await;
        let _worker = Worker::spawn(&[&broker.server.url()]);
        until(async || broker.owners().await.len() == 2).await;
        let names = broker.owners().await;
        assert_ne!(names[0], names[1]);
        assert!(names.iter().all(|name| name.starts_with("idem-")), "{names:?}");
    });
}
