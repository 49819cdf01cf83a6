//! One run: load and faults on one setup, followed by the history check.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::check::{Anomaly, Finding, History};
use super::deployment::cluster::Cluster;
use super::deployment::migration::Migration;
use super::deployment::outbox::Outbox;
use super::deployment::postgres::Postgres;
use super::deployment::sentinel::Sentinel;
use super::deployment::{Deployment, Round, single::Single};
use super::fault::Fault;
use super::fleet::{Fleet, WORKERS};
use super::journal::{SECOND, Time, now};
use super::load;
use super::setup::Setup;
use super::summary::Summary;
use crate::error::Error;
use crate::out::Out;

/// The most timelines to print for one run.
const TIMELINES: usize = 3;

#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) setup: Setup,
    pub(super) seconds: u32,
    pub(super) rate: u32,
    pub(super) seed: u64,
    pub(super) out: Out,
}

impl Run {
    pub(super) fn execute(self) -> Result<Summary, Error> {
        let mut deployment = self.deploy()?;
        let fleet = Fleet::start(self.setup, |worker| deployment.urls(worker))?;
        let mut rng = StdRng::seed_from_u64(self.seed ^ ((self.setup as u64) << 56));
        let origin = now();
        let (faults, mut unserved) = thread::scope(|scope| {
            let (running, stop) = mpsc::channel();
            let (fleet, load_rng) = (&fleet, StdRng::from_rng(&mut rng));
            let load = scope.spawn(move || load::steady(fleet, self.rate, load_rng, &stop));
            let injected = self.inject_faults(&mut *deployment, fleet, &mut rng, origin);
            drop(running);
            load.join().map_err(|_| Error::Panicked)?.and(injected)
        })?;
        self.progress(&fleet, origin, "checking every key");
        unserved.extend(load::audit(&fleet)?);
        let mut findings = deployment.audit()?;

        let (calls, keys) = (fleet.calls(), fleet.keys());
        let kinds: Vec<_> = faults.iter().map(|fault| fault.kind).collect();
        let mut history = History::new(self.setup, fleet.finish()?, faults);
        deployment.annotate(&mut history)?;
        findings.extend(history.check());
        findings.extend(unserved.into_iter().map(|key| Finding { key, anomaly: Anomaly::NoRecovery, cause: None }));
        let mut unexplained: Vec<_> = findings.iter().filter(|finding| finding.cause.is_none()).collect();
        unexplained.dedup();
        for Finding { key, anomaly, .. } in unexplained.into_iter().take(TIMELINES) {
            let Self { setup, seconds, rate, seed, out } = self;
            out.line(format_args!(
                "\n{setup}: unexplained {anomaly:?} on key {key}\n{}\n\
                 To repeat: cargo xtask chaos --setup {setup} --seed {seed} --seconds {seconds} --rate {rate}",
                history.timeline(*key, origin).join("\n")
            ));
        }
        Ok(Summary::new(self.setup, calls, keys, &kinds, &findings))
    }

    fn deploy(self) -> Result<Box<dyn Deployment>, Error> {
        Ok(match self.setup {
            Setup::Redis | Setup::RedisAof => Box::new(Single::start(self.setup == Setup::RedisAof)?),
            Setup::Sentinel | Setup::SentinelReplicated => Box::new(Sentinel::start()?),
            Setup::Cluster | Setup::ClusterReplicated => Box::new(Cluster::start()?),
            Setup::Postgres | Setup::Tx => Box::new(Postgres::start(self.setup == Setup::Tx)?),
            Setup::Migration => Box::new(Migration::start()?),
            Setup::Outbox => Box::new(Outbox::start()?),
        })
    }

    /// Injects faults until the time is up or the workers fail to recover. Returns the faults and the unserved keys.
    ///
    /// Each round combines a server or link fault with a worker fault. Every kind occurs once before any repeats.
    fn inject_faults(
        self,
        deployment: &mut dyn Deployment,
        fleet: &Fleet,
        rng: &mut StdRng,
        origin: Time,
    ) -> Result<(Vec<Fault>, Vec<u32>), Error> {
        let (mut faults, mut unserved, mut deck) = (Vec::new(), Vec::new(), Vec::new());
        for worker_kind in Fleet::FAULTS.into_iter().cycle() {
            if deck.is_empty() {
                deck = deployment.faults();
                deck.shuffle(rng);
            }
            let kind = deck.remove(0);
            let (worker, delay) = (rng.random_range(0..WORKERS), Duration::from_millis(rng.random_range(0..1500)));
            let urls = deployment.urls(worker);
            thread::sleep(Duration::from_millis(rng.random_range(1000..3000)));
            self.progress(fleet, origin, &format!("{kind:?} and {worker_kind:?}"));
            thread::scope(|scope| {
                let worker_fault = scope.spawn(|| {
                    thread::sleep(delay);
                    fleet.inject(worker_kind, worker, &urls)
                });
                let start = now();
                let mut probe = || load::probe(fleet, true).map(|keys| unserved.extend(keys));
                let (reach, harm) =
                    deployment.inject(kind, Round { rng, next_key: fleet.keys(), probe: &mut probe })?;
                let server_fault = Fault { kind, reach, harm, start, end: now() };
                faults.extend([worker_fault.join().map_err(|_| Error::Panicked)??, server_fault]);
                Ok::<_, Error>(())
            })?;
            unserved.extend(load::probe(fleet, false)?);
            if !unserved.is_empty() || now() - origin >= Time::from(self.seconds) * SECOND {
                break;
            }
        }
        Ok((faults, unserved))
    }

    fn progress(self, fleet: &Fleet, origin: Time, step: &str) {
        let elapsed = (now() - origin) / SECOND;
        Out::Stderr.line(format_args!("{:<19} {elapsed:>4} s {:>7} calls  {step}", self.setup, fleet.calls()));
    }
}
