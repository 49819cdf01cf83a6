//! The old and the new Redis server of a migration. Each fault hits one of them.

use rand::RngExt;

use super::single::Single;
use super::{Deployment, Round};
use crate::error::Error;
use crate::fault::{Harm, Kind, Reach};

pub(crate) struct Migration([Single; 2]);

impl Migration {
    /// Both servers have an AOF, so no fault can explain a lost claim or result.
    pub(crate) fn start() -> Result<Self, Error> {
        Ok(Self([Single::start(true)?, Single::start(true)?]))
    }
}

impl Deployment for Migration {
    fn urls(&self, worker: usize) -> Vec<String> {
        self.0.iter().flat_map(|server| server.urls(worker)).collect()
    }

    fn faults(&self) -> Vec<Kind> {
        self.0[0].faults()
    }

    fn inject(&mut self, kind: Kind, round: Round<'_>) -> Result<(Reach, Harm), Error> {
        self.0[round.rng.random_range(0..2)].inject(kind, round)
    }
}
