//! One Redis server, with a proxy for each worker.

use std::thread;

use rand::RngExt;
use test_support::{Proxy, RedisServer};

use super::{Deployment, LINK_FAULTS, REDIS_FAULTS, Round, fill_memory, flush_scripts, worker_link_fault};
use crate::error::Error;
use crate::fault::{Harm, Kind, OUTAGE, Reach};
use crate::fleet::WORKERS;
use crate::options::WAITAOF_SERVER;

pub(crate) struct Single {
    proxies: Vec<Proxy>,
    server: RedisServer,
    has_aof: bool,
}

impl Single {
    pub(crate) fn start(has_aof: bool) -> Result<Self, Error> {
        let builder = if has_aof { RedisServer::builder() } else { RedisServer::builder().without_aof() };
        Self::behind_proxies(builder.start()?, has_aof)
    }

    pub(crate) fn fsynced() -> Result<Self, Error> {
        let mut builder = RedisServer::builder().option("appendfsync", "always");
        if let Some(program) = std::env::var_os(WAITAOF_SERVER) {
            builder = builder.program(program);
        }
        Self::behind_proxies(builder.start()?, true)
    }

    fn behind_proxies(server: RedisServer, has_aof: bool) -> Result<Self, Error> {
        let proxies = (0..WORKERS).map(|_| Proxy::start(server.port())).collect::<Result<_, _>>()?;
        Ok(Self { proxies, server, has_aof })
    }
}

impl Deployment for Single {
    fn urls(&self, worker: usize) -> Vec<String> {
        vec![self.proxies[worker].url()]
    }

    fn faults(&self) -> Vec<Kind> {
        [LINK_FAULTS, REDIS_FAULTS, &[Kind::LongOutage]].concat()
    }

    fn inject(&mut self, kind: Kind, round: Round<'_>) -> Result<(Reach, Harm), Error> {
        let harm = match kind {
            Kind::KillServer => {
                self.server.kill()?;
                thread::sleep(OUTAGE.mul_f64(round.rng.random()));
                self.server.restart()?;
                if self.has_aof { Harm::Interrupts } else { Harm::LosesAll }
            }
            Kind::FreezeServer => {
                self.server.freeze()?;
                thread::sleep(OUTAGE);
                self.server.thaw()?;
                Harm::Interrupts
            }
            Kind::FlushScripts => flush_scripts(&self.server)?,
            Kind::FullMemory => fill_memory(&self.server)?,
            _ => return Ok(worker_link_fault(kind, &self.proxies, round)),
        };
        Ok((Reach::All, harm))
    }
}
