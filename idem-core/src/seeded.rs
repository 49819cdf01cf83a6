//! Lets idem's own simulation replay a run exactly. Not public API.
//!
//! On a seeded thread, jitter comes from the seed, and fencing tokens and suspensions follow tokio's clock, which the
//! simulation has paused. Owner tokens still come from `unique.rs`, because no decision depends on their values.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

thread_local! {
    static JITTER: RefCell<Option<Xoshiro256PlusPlus>> = const { RefCell::new(None) };
    static WALL_CLOCK: Cell<Option<WallClock>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct WallClock {
    seeded_at: Instant,
    /// The Unix time at `seeded_at`.
    start: Duration,
    last_reading: Duration,
}

/// Seeds the current thread for the rest of its life, and sets its wall clock to `unix_time`.
pub fn seed_thread(seed: u64, unix_time: Duration) {
    JITTER.set(Some(Xoshiro256PlusPlus::seed_from_u64(seed)));
    WALL_CLOCK.set(Some(WallClock { seeded_at: Instant::now(), start: unix_time, last_reading: unix_time }));
}

pub(crate) fn is_seeded() -> bool {
    WALL_CLOCK.get().is_some()
}

/// Returns a random value in `range`, to spread out a pause.
pub(crate) fn jitter<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    JITTER.with_borrow_mut(|seeded| match seeded {
        Some(seeded) => seeded.random_range(range),
        None => rand::random_range(range),
    })
}

/// Returns the Unix time of a seeded thread. As on a real clock, it advances between two readings.
pub(crate) fn unix_time() -> Option<Duration> {
    let mut clock = WALL_CLOCK.get()?;
    let now = clock.start + clock.seeded_at.elapsed();
    clock.last_reading = now.max(clock.last_reading + Duration::from_micros(1));
    WALL_CLOCK.set(Some(clock));
    Some(clock.last_reading)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::clock;

    const START: Duration = Duration::from_hours(500_000);

    fn on_new_thread<T: Send + 'static>(seed: Option<u64>, read: fn() -> T) -> T {
        let run = move || {
            if let Some(seed) = seed {
                seed_thread(seed, START);
            }
            read()
        };
        thread::spawn(run).join().unwrap()
    }

    #[test]
    fn only_a_seeded_thread_repeats_its_jitter() {
        let draw = |seed| on_new_thread(seed, || jitter(0..u64::MAX));
        assert_eq!(draw(Some(1)), draw(Some(1)));
        assert_ne!(draw(Some(1)), draw(Some(2)));
        assert_ne!(draw(None), draw(None));
    }

    #[test]
    fn a_seed_fixes_fencing_tokens_but_not_owner_tokens() {
        let tokens = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.unwrap().block_on(async {
                seed_thread(1, START);
                clock::new_tokens()
            })
        };
        let (first_owner, first_fence) = on_new_thread(None, tokens);
        let (second_owner, second_fence) = on_new_thread(None, tokens);
        assert_eq!(first_fence, second_fence);
        assert_ne!(first_owner, second_owner);
    }
}
