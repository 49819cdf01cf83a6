//! Checks that duplicates do not change the final state.

use std::fmt;

use futures_util::future::join_all;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::failure::Failure;
use crate::simulation::Simulation;

const SCHEDULES: usize = 16;

impl<S> Simulation<'_, S> {
    /// Checks that delivering each message one to three times leaves the same state as delivering each once. Returns
    /// that state, as extracted by `observe`.
    ///
    /// `seed` determines 16 delivery schedules. First deliveries keep their order. A duplicate arrives either
    /// concurrently with the first delivery or at any later position. The handler's return value is ignored, because
    /// a concurrent duplicate may fail with `InFlight`; assert on the returned state to check that work was done.
    /// Otherwise, a handler that always fails would pass. Different messages never overlap; race them with
    /// [`explore`](Self::explore).
    ///
    /// **A key that is too broad goes unnoticed**, because the run without duplicates is deduplicated too. Include a
    /// message that rightly repeats an action, such as a booking's second change, and assert that it has run.
    ///
    /// Pass a fixed seed and list of messages, or generate both with a property testing crate such as proptest.
    ///
    /// ```
    /// use std::cell::Cell;
    ///
    /// use idem::{Error, idempotent, testing::Simulation};
    ///
    /// #[idempotent(name = "likes.add", key = id, skip(total))]
    /// async fn add_likes(total: &Cell<u32>, id: u32, likes: u32) -> Result<(), Error> {
    ///     total.set(total.get() + likes);
    ///     Ok(())
    /// }
    ///
    /// let total = Simulation::new(|_| Cell::new(0)).duplicates(
    ///     7,
    ///     &[(1, 40), (2, 2)],
    ///     async |total, &(id, likes)| add_likes(total, id, likes).await,
    ///     async |total| total.get(),
    /// )?;
    /// assert_eq!(total, 42);
    /// # Ok::<_, idem::testing::Failure>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`Failure`] with the seed and the schedule if the states differ or the handler panics. Also fails if
    /// two runs without duplicates leave different states.
    #[allow(clippy::needless_pass_by_value, reason = "the lint exempts `Fn` arguments, but not `AsyncFn`")]
    pub fn duplicates<M, T, O: PartialEq + fmt::Debug>(
        &self,
        seed: u64,
        messages: &[M],
        handle: impl AsyncFn(&S, &M) -> T,
        observe: impl AsyncFn(&S) -> O,
    ) -> Result<O, Failure> {
        self.reject_delay()?;
        let deliver = |schedule: &Schedule| {
            let run = self.start()?;
            for &Delivery { message, copies } in &schedule.0 {
                run.step("the call", async |state| {
                    join_all((0..copies).map(|_| handle(state, &messages[message]))).await;
                })?;
            }
            run.check(&observe)
        };
        let once = Schedule((0..messages.len()).map(|message| Delivery { message, copies: 1 }).collect());
        let expected = deliver(&once)?;
        let compare = |schedule: &Schedule| match deliver(schedule)? {
            actual if actual == expected => Ok(()),
            actual => Err(Failure(format!("expected: {expected:?}\n  actual: {actual:?}"))),
        };
        compare(&once).map_err(|failure| {
            failure.context("two runs without duplicates differ: leave timestamps and random IDs out of `observe`")
        })?;
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        for _ in 0..SCHEDULES {
            let schedule = Schedule::random(messages.len(), &mut rng);
            compare(&schedule)
                .map_err(|failure| failure.context(format!("failed with duplicates (seed {seed})\n{schedule}")))?;
        }
        Ok(expected)
    }
}

struct Schedule(Vec<Delivery>);

struct Delivery {
    message: usize,
    /// How many copies arrive concurrently.
    copies: usize,
}

impl Schedule {
    fn random(messages: usize, rng: &mut Xoshiro256PlusPlus) -> Self {
        // Each delivery is paired with the index of the first delivery that it follows.
        let mut deliveries = Vec::new();
        let mut late_duplicates = Vec::new();
        for message in 0..messages {
            let mut copies = 1;
            for _ in 0..rng.random_range(0..=2) {
                if rng.random_ratio(1, 3) {
                    copies += 1;
                } else {
                    late_duplicates.push((rng.random_range(message..messages), Delivery { message, copies: 1 }));
                }
            }
            deliveries.push((message, Delivery { message, copies }));
        }
        late_duplicates.shuffle(rng);
        deliveries.append(&mut late_duplicates);
        deliveries.sort_by_key(|(follows, _)| *follows);
        Self(deliveries.into_iter().map(|(_, delivery)| delivery).collect())
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deliveries by message index (+ means concurrently):")?;
        self.0
            .iter()
            .try_for_each(|Delivery { message, copies }| write!(f, " {}", vec![message.to_string(); *copies].join("+")))
    }
}
