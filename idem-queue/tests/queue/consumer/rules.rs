//! Rules that a consumer is given in several calls.

use std::cell::Cell;

use idem_queue::{Consumer, Rules, json};
use tokio::time::sleep;

use super::{Queue, fail_if};
use crate::{AppError, app_rules, ms};

/// Runs one message that always fails, for two minutes, and returns the number of runs.
async fn runs(consumer: Consumer<Queue, AppError>, error: fn() -> AppError) -> u32 {
    let runs = Cell::new(0);
    let handler = json(|_: u32| {
        runs.update(|count| count + 1);
        fail_if(true, error())
    });
    consumer.run(handler, sleep(ms(120_000))).await.unwrap();
    runs.get()
}

#[tokio::test(start_paused = true)]
async fn a_second_call_keeps_the_predicates_and_limits_of_the_first() {
    let consumer =
        |queue: &Queue| Consumer::new(queue.clone()).rules(app_rules().backoff(ms(10), ms(10))).rules(Rules::new());
    assert_eq!(runs(consumer(&Queue::of(1)), || AppError::Invalid).await, 1);
    assert_eq!(runs(consumer(&Queue::of(1)), || AppError::Failed).await, 3);
    let queue = Queue::of(1);
    runs(consumer(&queue), || AppError::Unavailable).await;
    assert_eq!(queue.state().dead, [""; 0]);
    assert!(queue.state().delays.iter().all(|delay| *delay <= ms(10)));
}

#[tokio::test(start_paused = true)]
async fn a_second_call_keeps_the_ages_of_the_first() {
    let rules = || app_rules().backoff(ms(10), ms(10));
    let impatient = Queue::of(1).consumer().rules(rules().max_age(ms(0))).rules(Rules::new());
    assert!((3..=4).contains(&runs(impatient, || AppError::Unavailable).await));
    let queue = Queue::of(1);
    runs(queue.consumer().rules(rules().min_age(ms(3_600_000))).rules(Rules::new()), || AppError::Failed).await;
    assert_eq!(queue.state().dead, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_second_call_adds_its_predicates_and_overrides_the_limits_that_it_sets() {
    let later = Rules::new().permanent(|error| matches!(error, AppError::Failed));
    assert_eq!(runs(Queue::of(1).consumer().rules(later), || AppError::Failed).await, 1);
    assert_eq!(runs(Queue::of(1).consumer().rules(Rules::new().max_failures(5)), || AppError::Failed).await, 5);
}

#[tokio::test(start_paused = true)]
async fn the_longest_requested_delay_of_all_calls_counts() {
    let short = || Rules::new().retry_after(|_| Some(ms(200_000)));
    let long = || Rules::new().retry_after(|_| Some(ms(300_000)));
    for (first, second) in [(short(), long()), (long(), short())] {
        let queue = Queue::of(1);
        runs(queue.consumer().rules(first).rules(second), || AppError::Failed).await;
        assert_eq!(queue.state().delays, [ms(300_000)]);
    }
}
