//! Duplicates from several processes, one of which is killed.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs};

use idem::{Engine, Error, OnConflict, Policy};
use idem_dynamodb_example::DynamoStore;
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use crate::server::{Dynalite, TABLE, client, until};

const ORDERS: usize = 20;
const LEASE: Duration = Duration::from_secs(6);

/// Ships each order twice concurrently, and appends a line to its log for each shipment.
#[tokio::test]
#[ignore = "the other tests start it as a process"]
async fn worker() {
    let variable = |name| env::var(name).unwrap();
    let store = DynamoStore::new(&client(variable("PORT").parse().unwrap()), TABLE);
    let policy = Policy::new().lease(LEASE).on_conflict(OnConflict::Wait(LEASE * 10));
    let engine = Engine::builder(store).policy(policy).store_timeout(Duration::from_secs(5)).build().unwrap();
    let mut calls = JoinSet::new();
    for order in (0..ORDERS).chain(0..ORDERS) {
        calls.spawn(engine.operation("orders.ship").key(&order).run(async move |attempt| {
            let mut log = fs::File::options().append(true).open(variable("LOG")).unwrap();
            log.write_all(format!("{order} {}\n", attempt.number()).as_bytes()).unwrap();
            tokio::time::sleep(Duration::from_secs(variable("SECONDS").parse().unwrap())).await;
            Ok::<_, Error>(order)
        }));
    }
    for result in calls.join_all().await {
        result.unwrap();
    }
}

fn start(dynalite: &Dynalite, log: &Path, body: Duration) -> Child {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--ignored", "--exact", "workers::worker"]).stdout(Stdio::null()).kill_on_drop(true);
    command.env("PORT", dynalite.port.to_string()).env("LOG", log).env("SECONDS", body.as_secs().to_string());
    command.spawn().unwrap()
}

async fn run_two(dynalite: &Dynalite, log: &Path, body: Duration) {
    for mut worker in [start(dynalite, log, body), start(dynalite, log, body)] {
        assert!(worker.wait().await.unwrap().success());
    }
}

/// Returns the orders and attempts in `log`.
fn shipments(log: &Path) -> Vec<String> {
    let mut lines: Vec<_> = fs::read_to_string(log).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn each_order(attempts: &[u32]) -> Vec<String> {
    let lines = (0..ORDERS).flat_map(|order| attempts.iter().map(move |attempt| format!("{order} {attempt}")));
    let mut lines: Vec<_> = lines.collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn two_processes_run_each_order_once_although_its_body_outlasts_the_lease() {
    let dynalite = Dynalite::start().await;
    let log = NamedTempFile::new().unwrap();
    run_two(&dynalite, log.path(), LEASE * 3 / 2).await;
    assert_eq!(shipments(log.path()), each_order(&[1]));
}

#[tokio::test]
async fn each_order_of_a_killed_worker_is_taken_over_once() {
    let dynalite = Dynalite::start().await;
    let log = NamedTempFile::new().unwrap();
    let mut killed = start(&dynalite, log.path(), LEASE * 100);
    until(async || shipments(log.path()).len() == ORDERS).await;
    killed.kill().await.unwrap();
    run_two(&dynalite, log.path(), Duration::from_secs(1)).await;
    assert_eq!(shipments(log.path()), each_order(&[1, 2]));
}
