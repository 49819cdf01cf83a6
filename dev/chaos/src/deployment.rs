//! The servers of a run, and the faults that all topologies share.

pub(super) mod cluster;
pub(super) mod migration;
pub(super) mod outbox;
pub(super) mod postgres;
pub(super) mod sentinel;
pub(super) mod single;
pub(super) mod sqlite;

use std::thread;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use test_support::{Direction, Proxy, RedisServer};

use super::check::{Finding, History};
use super::fault::{Harm, Kind, OUTAGE, Reach};
use crate::error::Error;
use crate::fleet::WORKERS;
use crate::journal::Time;

const LINK_FAULTS: &[Kind] = &[Kind::ResetConnections, Kind::Partition, Kind::SlowLink];
const REDIS_FAULTS: &[Kind] = &[Kind::KillServer, Kind::FreezeServer, Kind::FlushScripts, Kind::FullMemory];
const FAILOVERS: &[Kind] = &[Kind::PlannedFailover, Kind::LaggingFailover];

/// What a fault needs from its run.
pub(super) struct Round<'a> {
    pub(super) rng: &'a mut StdRng,
    pub(super) lease: Time,
    /// The next key that the load will use.
    pub(super) next_key: u32,
    pub(super) probe: Probe<'a>,
}

/// Checks that the workers have found the new primary while the old one is still unreachable.
pub(super) type Probe<'a> = &'a mut dyn FnMut() -> Result<(), Error>;

pub(super) trait Deployment {
    /// Returns the addresses that `worker` connects to.
    fn urls(&self, worker: usize) -> Vec<String>;

    fn faults(&self) -> Vec<Kind>;

    /// Injects one of [`faults`](Self::faults), heals it, and waits until the servers are healthy.
    fn inject(&mut self, kind: Kind, round: Round<'_>) -> Result<(Reach, Harm), Error>;

    /// Waits for the workers' background work after the last call, and checks it.
    fn audit(&self) -> Result<Vec<Finding>, Error> {
        Ok(Vec::new())
    }

    /// Adds the facts that only the servers know.
    fn annotate(&self, _: &mut History) -> Result<(), Error> {
        Ok(())
    }
}

fn link_fault(kind: Kind, proxy: &Proxy) -> Harm {
    match kind {
        Kind::ResetConnections => {
            for _ in 0..4 {
                proxy.cut();
                thread::sleep(OUTAGE / 8);
            }
            Harm::None
        }
        Kind::SlowLink => {
            proxy.delay(Direction::ToClient, Duration::from_millis(40));
            thread::sleep(OUTAGE / 2);
            proxy.delay(Direction::ToClient, Duration::ZERO);
            Harm::None
        }
        Kind::Partition => {
            partition(proxy, true);
            thread::sleep(OUTAGE);
            partition(proxy, false);
            Harm::Interrupts
        }
        _ => unreachable!("{kind:?} is not a link fault"),
    }
}

/// Injects a link fault or a long outage at the proxy of one worker.
fn worker_link_fault(kind: Kind, proxies: &[Proxy], Round { rng, lease, .. }: Round<'_>) -> (Reach, Harm) {
    let worker = rng.random_range(0..WORKERS);
    let proxy = &proxies[worker];
    if kind != Kind::LongOutage {
        return (Reach::Worker(worker), link_fault(kind, proxy));
    }
    // Unlike a partition, this delivers nothing late, so only the worker's own retries can store a result.
    proxy.refuse(true);
    proxy.cut();
    thread::sleep(Duration::from_micros(lease.unsigned_abs()) + OUTAGE);
    proxy.refuse(false);
    (Reach::Worker(worker), Harm::Interrupts)
}

/// Holds all traffic. As with TCP, it is delivered late when the partition heals.
fn partition(proxy: &Proxy, on: bool) {
    proxy.hold(Direction::ToServer, on);
    proxy.hold(Direction::ToClient, on);
}

fn flush_scripts(server: &RedisServer) -> Result<Harm, Error> {
    for _ in 0..4 {
        server.accepts(&["SCRIPT", "FLUSH"])?;
        thread::sleep(OUTAGE / 16);
    }
    Ok(Harm::None)
}

fn fill_memory(server: &RedisServer) -> Result<Harm, Error> {
    server.accepts(&["CONFIG", "SET", "maxmemory", "1"])?;
    thread::sleep(OUTAGE);
    server.accepts(&["CONFIG", "SET", "maxmemory", "0"])?;
    Ok(Harm::Interrupts)
}

/// Disconnects the replicas and lets them fall behind. They cannot reconnect until the primary restarts.
fn stop_replication(primary: &RedisServer) -> Result<(), Error> {
    primary.accepts(&["ACL", "SETUSER", "default", "-psync", "-sync"])?;
    primary.accepts(&["CLIENT", "KILL", "TYPE", "replica"])?;
    thread::sleep(OUTAGE / 2);
    Ok(())
}

fn is_primary(server: &RedisServer) -> bool {
    server.info("replication").contains("role:master")
}

/// Waits until `count` replicas have acknowledged everything that `primary` has written so far.
fn await_replicas(primary: &RedisServer, count: usize) -> Result<(), Error> {
    let numbers_after = |label: &str| -> Vec<u64> {
        let info = primary.info("replication");
        info.split(label).skip(1).filter_map(|rest| rest.split([',', '\r']).next()?.parse().ok()).collect()
    };
    let written = numbers_after("master_repl_offset:").pop().unwrap_or(u64::MAX);
    wait_for("replication", || {
        numbers_after("state=online,offset=").iter().filter(|&&offset| offset >= written).count() == count
    })
}

fn wait_for(what: &'static str, mut condition: impl FnMut() -> bool) -> Result<(), Error> {
    let start = Instant::now();
    let limit = Duration::from_secs(90);
    while !condition() {
        if start.elapsed() > limit {
            return Err(test_support::Error::Timeout { what, limit }.into());
        }
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
