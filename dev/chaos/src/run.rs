//! One run: load and faults on one setup, followed by the history check.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use test_support::Out;

use super::check::{Anomaly, Finding, History};
use super::deployment::cluster::Cluster;
use super::deployment::migration::Migration;
use super::deployment::outbox::Outbox;
use super::deployment::postgres::Postgres;
use super::deployment::sentinel::Sentinel;
use super::deployment::sqlite::Sqlite;
use super::deployment::{Deployment, Round, single::Single};
use super::fault::{Fault, Kind};
use super::fleet::{Fleet, WORKERS};
use super::journal::{SECOND, Time, now};
use super::options::{Choice, Options, names};
use super::setup::Setup;
use super::summary::Summary;
use super::{Args, load};
use crate::error::Error;

/// The most timelines to print for one run.
const TIMELINES: usize = 3;

#[derive(Debug, Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) setup: Setup,
    pub(super) args: &'a Args,
    pub(super) seed: u64,
    pub(super) out: Out,
}

impl Run<'_> {
    pub(super) fn execute(self) -> Result<Summary, Error> {
        let mut rng = StdRng::seed_from_u64(self.seed ^ ((self.setup as u64) << 56));
        let options = self.options(&mut rng)?;
        let mut deployment = self.deploy(&options)?;
        let fleet = Fleet::start(self.setup, options.clone(), self.args.without_at_most_once, |worker| {
            deployment.urls(worker)
        })?;
        let origin = now();
        let (faults, mut unserved) = thread::scope(|scope| {
            let (running, stop) = mpsc::channel();
            let fleet = &fleet;
            let load_rng = StdRng::from_rng(&mut rng);
            let load = scope.spawn(move || load::steady(fleet, self.args.rate, self.args.body_ms, load_rng, &stop));
            let (paying, stop_paying) = mpsc::channel();
            let payments = scope.spawn(move || self.pay(fleet, &stop_paying));
            let injected = self.inject_faults(&mut *deployment, fleet, &mut rng, origin);
            drop((running, paying));
            payments.join().map_err(|_| Error::Panicked)??;
            load.join().map_err(|_| Error::Panicked)?.and(injected)
        })?;
        self.progress(&fleet, origin, "checking every key");
        unserved.extend(load::audit(&fleet)?);
        unserved.extend(load::payments::audit(&fleet)?);
        let mut findings = deployment.audit()?;

        let calls = fleet.calls();
        let keys = fleet.keys();
        let kinds: Vec<_> = faults.iter().map(|fault| fault.kind).collect();
        let mut history = History::new(self.setup, options.lease(), fleet.finish()?, faults);
        let stalled = history.stalled_percent(now() - origin);
        deployment.annotate(&mut history)?;
        findings.extend(history.check());
        findings.extend(unserved.into_iter().map(|key| Finding { key, anomaly: Anomaly::NoRecovery, cause: None }));
        let mut unexplained: Vec<_> = findings.iter().filter(|finding| finding.cause.is_none()).collect();
        unexplained.dedup();
        for Finding { key, anomaly, .. } in unexplained.into_iter().take(TIMELINES) {
            self.out.line(format_args!(
                "\n{}: unexplained {anomaly:?} on key {key}\n{}\nTo repeat: {}",
                self.setup,
                history.timeline(*key, origin).join("\n"),
                self.command(&options)
            ));
        }
        Ok(Summary::new(self.setup, options, calls, keys, &kinds, &findings)
            .with_payments(&history)
            .with_stalls(stalled))
    }

    /// Delivers payments, if the setup has any, until the sender of `stop` is dropped.
    fn pay(self, fleet: &Fleet, stop: &mpsc::Receiver<()>) -> Result<(), Error> {
        if !self.setup.has_payments() {
            return Ok(());
        }
        // Even the shortest run has every scenario before its first fault.
        for worker in 0..WORKERS {
            load::payments::sample(fleet, worker)?;
        }
        // With a generator of their own, payments don't affect a seed's sequence of faults.
        load::payments::steady(fleet, StdRng::seed_from_u64(!self.seed ^ self.setup as u64), stop)
    }

    fn options(self, rng: &mut StdRng) -> Result<Options, Error> {
        // Always drawn, so that `--options` does not change the sequence of faults.
        let drawn = Options::draw(self.setup, rng);
        match &self.args.options {
            None => Ok(drawn),
            Some(options) if !options.suit(self.setup) => Err(Error::UnsuitableOption),
            Some(options) => Ok(options.clone()),
        }
    }

    fn command(self, options: &Options) -> String {
        let Self { setup, seed, args: Args { seconds, rate, fault, body_ms, .. }, .. } = self;
        let faults = if fault.is_empty() { String::new() } else { format!(" --fault {}", names(fault)) };
        let body = body_ms.map_or_default(|millis| format!(" --body-ms {millis}"));
        let mistake = if self.args.without_at_most_once { " --without-at-most-once" } else { "" };
        format!(
            "cargo xtask chaos --setup {setup} --seed {seed} --seconds {seconds} --rate {rate} \
             --options {options}{faults}{body}{mistake}"
        )
    }

    fn injects(self, kind: Kind) -> bool {
        // With `tx`, the application's pool limits a burst before idem sees it.
        let applies = kind != Kind::Burst || !self.setup.is_transactional();
        applies && (self.args.fault.is_empty() || self.args.fault.contains(&kind))
    }

    fn deploy(self, options: &Options) -> Result<Box<dyn Deployment>, Error> {
        Ok(match self.setup {
            Setup::RedisAof if options.has(Choice::Fsynced) => Box::new(Single::fsynced()?),
            Setup::Redis | Setup::RedisAof => Box::new(Single::start(self.setup == Setup::RedisAof)?),
            Setup::Sentinel | Setup::SentinelReplicated => Box::new(Sentinel::start()?),
            Setup::Cluster | Setup::ClusterReplicated => Box::new(Cluster::start()?),
            Setup::Postgres | Setup::Tx => Box::new(Postgres::start(self.setup == Setup::Tx)?),
            Setup::Migration => Box::new(Migration::start()?),
            Setup::Outbox => Box::new(Outbox::start()?),
            Setup::Sqlite => Box::new(Sqlite::start()?),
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
        let mut faults = Vec::new();
        let mut unserved = Vec::new();
        let mut deck = Vec::new();
        let kinds: Vec<_> = deployment.faults().into_iter().filter(|&kind| self.injects(kind)).collect();
        if kinds.is_empty() {
            return Err(Error::NoFault);
        }
        for worker_kind in Fleet::FAULTS.map(|kind| self.injects(kind).then_some(kind)).into_iter().cycle() {
            if deck.is_empty() {
                deck.clone_from(&kinds);
                deck.shuffle(rng);
                // Even a short run includes the fault that routine maintenance causes.
                deck.sort_by_key(|&kind| kind != Kind::PlannedFailover);
            }
            let kind = deck.remove(0);
            let worker = rng.random_range(0..WORKERS);
            let delay = Duration::from_millis(rng.random_range(0..1500));
            let urls = deployment.urls(worker);
            thread::sleep(Duration::from_millis(rng.random_range(1000..3000)).saturating_sub(load::LEAD));
            if self.setup.is_sharded() && matches!(kind, Kind::Partition | Kind::FreezeServer) {
                // On the worker that gets a fault of its own, that fault would explain any failure.
                load::crowd(fleet, (worker + 1) % WORKERS)?;
            }
            load::straddle(fleet)?;
            let also = worker_kind.map_or_default(|kind| format!(" and {kind:?}"));
            self.progress(fleet, origin, &format!("{kind:?}{also}"));
            thread::scope(|scope| {
                let worker_fault = scope.spawn(|| {
                    thread::sleep(delay);
                    let sample = || load::payments::sample(fleet, worker);
                    worker_kind.map(|kind| fleet.inject(kind, worker, &urls, self.args.rate, sample)).transpose()
                });
                let start = now();
                let mut restored = None;
                let mut probe = || {
                    restored = Some(now());
                    load::probe(fleet, true).map(|keys| unserved.extend(keys))
                };
                let (reach, harm) = deployment.inject(
                    kind,
                    Round { rng, lease: fleet.options.lease(), next_key: fleet.keys(), probe: &mut probe },
                )?;
                let end = now();
                faults.extend(worker_fault.join().map_err(|_| Error::Panicked)??);
                faults.push(Fault { kind, reach, harm, start, restored: restored.unwrap_or(end), end });
                Ok::<_, Error>(())
            })?;
            unserved.extend(load::probe(fleet, false)?);
            if !unserved.is_empty() || now() - origin >= Time::from(self.args.seconds) * SECOND {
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
