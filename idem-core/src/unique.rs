//! Generates IDs that are unique across processes, including the clones of one process.
//!
//! A snapshot or a `fork` copies the state of every generator in memory, and a snapshot copies the process ID too. IDs
//! therefore come from the operating system. To spare a busy thread a system call per ID, one reading serves for a
//! moment that is too short to clone a process. Each ID also includes the time, in case a hypervisor has copied the
//! kernel's generator.

use std::cell::RefCell;
use std::time::{Duration, UNIX_EPOCH};

use rand::TryRng as _;
use rand::rngs::SysRng;

/// How long one reading of the operating system's generator is used.
const MAX_AGE: Duration = Duration::from_micros(100);

#[derive(Clone, Default)]
struct Generator {
    /// The last reading, plus the number of IDs since then.
    value: u128,
    read_at: Duration,
}

impl Generator {
    fn next(&mut self, now: Duration, read: fn() -> u128) -> u128 {
        // A clock that stands still or has been set back says nothing about the reading's age.
        if now <= self.read_at || now >= self.read_at + MAX_AGE {
            *self = Self { value: read(), read_at: now };
        }
        self.value = self.value.wrapping_add(1);
        self.value ^ (now.as_nanos() << 64)
    }
}

/// Returns a new ID. Not public API.
#[doc(hidden)]
#[must_use]
pub fn unique_id() -> u128 {
    unique_id_at(UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// Returns a new ID, for a caller that has just read the Unix time `now`.
pub(crate) fn unique_id_at(now: Duration) -> u128 {
    thread_local! {
        static GENERATOR: RefCell<Generator> = RefCell::default();
    }
    GENERATOR.with_borrow_mut(|generator| generator.next(now, read_system))
}

fn read_system() -> u128 {
    let mut bytes = [0; 16];
    // A process may enter a sandbox after it has seeded its own generator.
    SysRng.try_fill_bytes(&mut bytes).map_or_else(|_| rand::random(), |()| u128::from_ne_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_hours(500_000);
    const TICK: Duration = Duration::from_nanos(1);

    fn used() -> Generator {
        let mut generator = Generator::default();
        generator.next(START, read_system);
        generator
    }

    #[test]
    fn clones_with_equal_clocks_get_different_ids() {
        let original = used();
        for now in [START + MAX_AGE, START, START / 2] {
            assert_ne!(original.clone().next(now, read_system), original.clone().next(now, read_system));
        }
    }

    #[test]
    fn clones_with_equal_kernels_get_different_ids() {
        let original = used();
        assert_ne!(original.clone().next(2 * START, || 7), original.clone().next(2 * START + TICK, || 7));
    }

    #[test]
    fn a_busy_thread_gets_different_ids_from_one_reading() {
        let mut generator = used();
        let mut next = || generator.next(START + TICK, || panic!("a second reading"));
        assert_ne!(next(), next());
    }
}
