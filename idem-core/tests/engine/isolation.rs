//! One shard, one runtime or one kind of request cannot hold up the others.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use idem_core::protocol::{
    Amend, AmendReply, Claim, ClaimReply, Complete, CompleteReply, InspectReply, List, Page, Reading, Release,
    ReleaseReply, Renew, RenewReply, Resolve, ResolveReply,
};
use idem_core::store::StoreError;
use idem_core::{Engine, Error, Identity, Outcome, Policy, Store};
use tokio::runtime::Builder;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::support::server::{FAILS_OPEN, SECOND, Server, burst, call, ran_once, results};

/// Three servers, which own the keys by their remainder. As on Redis, large results take turns on a 5 Mbit/s link, and
/// other requests overtake them.
#[derive(Debug, Clone)]
struct Cluster {
    servers: [Server; 3],
    link: Arc<Mutex<()>>,
    names_shards: bool,
}

impl Cluster {
    fn new() -> Self {
        Self { servers: [(); 3].map(|()| Server::new(100, 1)), link: Arc::default(), names_shards: true }
    }

    fn engine(&self, policy: Policy) -> Engine {
        Engine::builder(self.clone()).policy(policy).build().expect("an engine")
    }

    fn index(identity: &Identity) -> usize {
        identity.text().rsplit(':').next().and_then(|key| key.parse::<usize>().ok()).expect("a number") % 3
    }

    fn owner(&self, identity: &Identity) -> &Server {
        &self.servers[Self::index(identity)]
    }
}

impl Store for Cluster {
    fn shard(&self, identity: &Identity) -> u64 {
        if self.names_shards { Self::index(identity) as u64 } else { 0 }
    }

    async fn claim(&self, request: &Claim) -> Result<ClaimReply, StoreError> {
        self.owner(&request.identity).claim(request).await
    }

    async fn renew(&self, request: &Renew) -> Result<RenewReply, StoreError> {
        self.owner(&request.identity).renew(request).await
    }

    async fn complete(&self, request: &Complete) -> Result<CompleteReply, StoreError> {
        if let bytes @ 1024.. = request.kept.payload.len() as u64 {
            let _turn = self.link.lock().await;
            sleep(Duration::from_micros(bytes * 8 / 5)).await;
        }
        self.owner(&request.identity).complete(request).await
    }

    async fn release(&self, request: &Release) -> Result<ReleaseReply, StoreError> {
        self.owner(&request.identity).release(request).await
    }

    async fn resolve(&self, request: &Resolve) -> Result<ResolveReply, StoreError> {
        self.owner(&request.identity).resolve(request).await
    }

    async fn amend(&self, request: &Amend) -> Result<AmendReply, StoreError> {
        self.owner(&request.identity).amend(request).await
    }

    async fn read(&self, identity: &Identity) -> Result<Reading, StoreError> {
        self.owner(identity).read(identity).await
    }

    async fn inspect(&self, identity: &Identity) -> Result<InspectReply, StoreError> {
        self.owner(identity).inspect(identity).await
    }

    async fn list(&self, request: &List) -> Result<Page, StoreError> {
        self.servers[0].list(request).await
    }
}

type Calls = Vec<JoinHandle<Result<Outcome<u32>, Error>>>;

/// Starts `rate` calls per second for ten seconds. The first shard is silent for the last eight.
async fn load_with_a_frozen_shard(cluster: &Cluster, engine: &Engine, rate: usize, body: Duration) -> Calls {
    let mut calls = Vec::new();
    for tick in 0..1000 {
        cluster.servers[0].0.is_silent.store(tick >= 200, SeqCst);
        calls.extend(burst(engine, calls.len()..calls.len() + rate / 100, body));
        sleep(SECOND / 100).await;
    }
    cluster.servers[0].0.is_silent.store(false, SeqCst);
    calls
}

async fn failures_on_healthy_shards(calls: Calls) -> usize {
    results(calls).await.iter().enumerate().filter(|(key, result)| key % 3 != 0 && !ran_once(result)).count()
}

#[tokio::test(start_paused = true)]
async fn a_frozen_shard_fails_only_its_own_keys() {
    for (rate, body) in [(300, SECOND), (600, 2 * SECOND)] {
        let cluster = Cluster::new();
        let calls = load_with_a_frozen_shard(&cluster, &cluster.engine(Policy::new()), rate, body).await;
        assert_eq!(failures_on_healthy_shards(calls).await, 0, "at {rate} calls per second");
    }
}

#[tokio::test(start_paused = true)]
async fn retries_leave_slots_even_if_the_store_does_not_name_its_shards() {
    let cluster = Cluster { names_shards: false, ..Cluster::new() };
    let calls = load_with_a_frozen_shard(&cluster, &cluster.engine(Policy::new()), 300, SECOND).await;
    assert_eq!(failures_on_healthy_shards(calls).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_frozen_shard_is_an_outage_only_for_its_own_keys() {
    let cluster = Cluster::new();
    let engine = cluster.engine(FAILS_OPEN);
    let finished = (30_000..30_600).filter(|key| key % 3 != 0);
    for key in finished.clone() {
        assert!(ran_once(&call(engine.clone(), key, Duration::ZERO).await));
    }
    let duplicates = async {
        sleep(4 * SECOND).await;
        let mut calls = Vec::new();
        for key in finished {
            calls.extend(burst(&engine, key..key + 1, Duration::ZERO));
            sleep(SECOND / 100).await;
        }
        calls
    };
    let (calls, duplicates) = tokio::join!(load_with_a_frozen_shard(&cluster, &engine, 300, SECOND), duplicates);
    let replays = results(duplicates).await.into_iter().flatten().filter(Outcome::is_replayed).count();
    assert_eq!(replays, 400);
    let on_the_frozen_shard = results(calls).await.into_iter().take(2400).skip(900).step_by(3);
    assert!(on_the_frozen_shard.map(Result::unwrap).all(|attempt| *attempt == 0));
}

#[test]
fn a_blocked_runtime_does_not_hold_up_another() {
    let runtime = || Builder::new_current_thread().enable_time().build().unwrap();
    for blocked_calls in [80, 1000] {
        let engine = Engine::builder(Server::new(100, 1)).store_timeout(3600 * SECOND).build().unwrap();
        let (blocked, is_blocked) = mpsc::channel();
        let (unblock, unblocked) = mpsc::channel::<()>();
        let shared = engine.clone();
        let worker = thread::spawn(move || {
            runtime().block_on(async {
                let calls = burst(&shared, 0..blocked_calls, Duration::ZERO);
                // Tasks run in order, so every call has asked for a slot after this.
                tokio::spawn(async {}).await.unwrap();
                blocked.send(()).unwrap();
                unblocked.recv().unwrap_err();
                results(calls).await
            })
        });
        is_blocked.recv().unwrap();
        let others = async { timeout(30 * SECOND, results(burst(&engine, 5000..5100, Duration::ZERO))).await };
        assert!(runtime().block_on(others).expect("the other runtime holds every slot").iter().all(ran_once));
        drop(unblock);
        assert!(worker.join().unwrap().iter().all(ran_once));
    }
}

/// Starts a call that returns `bytes` at `end`.
fn large(engine: &Engine, key: usize, bytes: usize, end: Instant) -> JoinHandle<Result<Outcome<String>, Error>> {
    tokio::spawn(engine.operation("job").key(&key).run(async move |_| {
        sleep_until(end).await;
        Ok("x".repeat(bytes).into())
    }))
}

#[tokio::test(start_paused = true)]
async fn small_calls_pass_large_results() {
    let engine = Cluster::new().engine(Policy::new());
    let end = Instant::now() + SECOND;
    let calls = (0..250).map(|key| large(&engine, 3 * key, 16 << 10, end)).collect();
    sleep_until(end).await;
    for key in 1000..1020 {
        sleep(SECOND / 4).await;
        assert!(ran_once(&timeout(SECOND / 10, call(engine.clone(), 3 * key, Duration::ZERO)).await.unwrap()));
    }
    assert!(results(calls).await.into_iter().all(|result| result.unwrap().is_recorded()));
}

#[tokio::test(start_paused = true)]
async fn a_batch_does_not_run_far_ahead_of_its_large_results() {
    let cluster = Cluster::new();
    let engine = cluster.engine(Policy::new());
    let calls: Vec<_> = (0..2500).map(|key| large(&engine, 3 * key, 1024, Instant::now())).collect();
    sleep(SECOND).await;
    let finished = calls.iter().filter(|call| call.is_finished()).count();
    let claimed = cluster.servers[0].0.requests.load(SeqCst) - finished;
    assert!(claimed < finished + 1500, "{claimed} claims and {finished} results");
    assert!(results(calls).await.into_iter().all(|result| result.unwrap().is_recorded()));
}
