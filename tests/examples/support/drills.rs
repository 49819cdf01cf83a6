//! Runs a recipe that has a side effect through a table of faults, which is the same for every recipe.
//!
//! Nothing may be reported as done that was not done, and nothing may be lost or repeat without an excuse.

mod drill;
pub mod excuses;
pub mod fleet;
pub mod ledger;

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

pub use self::drill::{Drill, Fault, START};
use self::excuses::{BLOCKED, CRASH, ERROR, Excuse, HANG, OUTAGE, SHUTDOWN};
use self::ledger::Finding;

/// More than two rounds of the batch recipe's 20 concurrent calls.
pub const BATCH_SIZE: u64 = 45;

pub struct Recipe {
    /// The stub that has the side effect. With several `items`, its arguments must be the item's number. Leave it out
    /// if the stub calls [`ledger::perform`] itself.
    pub effect: Option<&'static str>,
    /// What each replica runs until it exits.
    pub main: fleet::Main,
    pub caller: Option<Caller>,
    pub items: u64,
    /// The seconds that each item takes. The whole table runs for each of these.
    pub work: &'static [u64],
    pub is_exclusive: bool,
    pub excuses: &'static [Excuse],
}

#[derive(Clone, Copy)]
pub struct Caller {
    /// Its argument is `true` for a retry, and it returns whether the caller may stop retrying.
    pub request: fn(bool) -> BoxFuture<'static, bool>,
    /// The seconds after which the caller hangs up.
    pub timeout: u64,
    /// The seconds between two tries.
    pub pause: u64,
}

/// The defaults of a recipe that serves requests. It still needs an `effect` and a `caller`.
pub const SERVICE: Recipe = Recipe {
    effect: None,
    main: || serve().boxed(),
    caller: None,
    items: 1,
    // On both sides of a sender's timeout, of the grace period and of the lease.
    work: &[4, 12, 48],
    is_exclusive: false,
    excuses: &[CRASH, ERROR, SHUTDOWN, OUTAGE, HANG],
};

/// The same for a recipe that must not repeat.
pub const AT_MOST_ONCE: Recipe = Recipe { excuses: &[BLOCKED, HANG], ..SERVICE };

/// The `main` of a service that shuts down as the Production page says.
async fn serve() {
    fleet::sigterm().await;
    idem::Engine::current().shutdown(Duration::from_secs(20)).await;
}

/// Makes a caller's request of `call`, whose success means that its one item is done.
pub fn respond<T>(call: impl Future<Output = anyhow::Result<T>> + Send + 'static) -> BoxFuture<'static, bool> {
    call.map(|result| result.inspect(|_| ledger::report_done(0..1)).is_ok()).boxed()
}

impl Recipe {
    pub fn run_quick_drills(&self) {
        self.check(false);
    }

    /// The step `drills` of `release-check` runs the tests named `survives_the_slow_drills` in an optimized build.
    pub fn run_slow_drills(&self) {
        self.check(true);
    }

    fn check(&self, is_slow: bool) {
        let is_excused = |drill, finding| match finding {
            Finding::Overlap => !self.is_exclusive,
            _ => self.excuses.iter().any(|excuse| excuse(drill, finding)),
        };
        let drills = self.work.iter().flat_map(|&work| Drill::all(work));
        let mut failures = Vec::new();
        for drill in drills.filter(|drill| drill.is_slow() == is_slow) {
            let unexcused = drill.run(self).into_iter().filter(|&finding| !is_excused(drill, finding));
            failures.extend(unexcused.map(|finding| format!("{finding:?} in {drill:?}")));
        }
        assert!(
            failures.is_empty(),
            "fix the recipe, or see `support/drills/excuses.rs`. It has no excuse for:\n{}",
            failures.join("\n")
        );
    }
}
