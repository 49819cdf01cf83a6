//! Starts and kills the workers, and sends each request to one of them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::process::Child;

use super::worker::{self, JOB};
use crate::shop::{Shop, eventually};
use crate::socket;

/// The number of workers that serve buyers and webhooks.
const WORKERS: usize = 4;
/// Stands for the reply to a call whose worker was killed.
pub(super) const KILLED: &str = "Killed";

pub(super) struct Fleet {
    // Declared first, so that the workers end before their database does.
    workers: RefCell<BTreeMap<usize, Worker>>,
    next_id: Cell<usize>,
    /// Each call's reference and reply.
    pub(super) replies: RefCell<Vec<(String, String)>>,
    pub(super) shop: Shop,
}

/// A process that is killed with SIGKILL on drop.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Fleet {
    pub(super) async fn start(shop: Shop) -> Self {
        let fleet = Self { workers: RefCell::default(), next_id: Cell::new(JOB), replies: RefCell::default(), shop };
        for _ in 0..=WORKERS {
            fleet.add_worker().await;
        }
        fleet
    }

    pub(super) fn is_running(&self, id: usize) -> bool {
        self.workers.borrow().contains_key(&id)
    }

    /// Kills `victim`, or a random worker if that one is not running, and starts another.
    pub(super) async fn kill(&self, victim: Option<usize>) {
        let id = victim.filter(|id| *id != JOB && self.is_running(*id)).unwrap_or_else(|| self.random_worker());
        let mut worker = self.workers.borrow_mut().remove(&id).unwrap();
        assert!(worker.0.try_wait().unwrap().is_none(), "a worker has ended by itself");
        drop(worker);
        self.add_worker().await;
    }

    pub(super) async fn pay(&self, reference: &str, card: Option<&str>) -> String {
        let request = format!("pay {reference} {}", card.unwrap_or_default());
        let reply = self.call(self.random_worker(), request.trim_end()).await;
        self.replies.borrow_mut().push((reference.to_owned(), reply.clone()));
        reply
    }

    /// Runs one round of the job on every pending row.
    pub(super) async fn run_job(&self) {
        // The job postpones a row by its age, so that must outlast the round.
        self.shop.run("UPDATE pending SET created_at = now() - interval '1 hour', due_at = now()").await;
        assert_eq!(self.call(JOB, "job").await, "Ok");
    }

    async fn call(&self, id: usize, request: &str) -> String {
        let reply = socket::call(&worker::socket(self.shop.dir.path(), id), request).await;
        reply.ok().flatten().unwrap_or_else(|| {
            assert!(!self.is_running(id), "a running worker did not reply to {request}");
            KILLED.to_owned()
        })
    }

    fn random_worker(&self) -> usize {
        let workers = self.workers.borrow();
        // The first one runs the job.
        *workers.keys().nth(rand::random_range(1..workers.len())).unwrap()
    }

    async fn add_worker(&self) {
        let id = self.next_id.replace(self.next_id.get() + 1);
        let log = File::options().append(true).open(self.shop.dir.path().join("log")).unwrap();
        let worker = Worker(worker::command(&self.shop, id).stderr(log).spawn().unwrap());
        let socket = worker::socket(self.shop.dir.path(), id);
        eventually("a worker is listening", async || tokio::net::UnixStream::connect(&socket).await.is_ok()).await;
        self.workers.borrow_mut().insert(id, worker);
    }
}
