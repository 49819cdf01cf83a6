//! A program written for 17561ef. It names the public path that this release added.

use std::time::Duration;

use idem::testing::Simulation;

const _: fn(Simulation<'static, ()>, Duration) -> Simulation<'static, ()> = Simulation::delay;
