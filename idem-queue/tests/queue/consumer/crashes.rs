//! How the consumer isolates messages that were held during a crash.

use std::cell::Cell;
use std::future::{pending, ready};

use idem_queue::{QueueError, json};
use tokio::time::sleep;

use super::{Queue, fail_if, store_error};
use crate::{AppError, ms};

#[tokio::test(start_paused = true)]
async fn a_slow_handler_and_a_suspect_do_not_stop_other_messages() {
    for suspect in [0, 20] {
        let queue = Queue::of(100);
        queue.state().waiting[suspect].1.crashes = 2;
        let handler = json(|n: u32| async move { if n == 0 { pending().await } else { Ok(()) } });
        let result = queue.consumer().shutdown_timeout(ms(1)).run(handler, sleep(ms(10_000))).await;
        assert!(matches!(result, Err(QueueError::ShutdownTimeout)));
        assert_eq!(queue.state().acked, 99);
    }
}

#[tokio::test(start_paused = true)]
async fn the_neighbors_of_a_suspect_are_postponed_only_once() {
    for crashes in [3, 4] {
        let queue = Queue::of(16);
        for (_, delivery) in &mut queue.state().waiting {
            delivery.crashes = crashes;
        }
        let running = &Cell::new(0);
        let handler = json(|_: u32| async move {
            let others = running.replace(1);
            sleep(ms(100)).await;
            running.set(0);
            fail_if(others > 0, AppError::Invalid).await
        });
        queue.consumer().run(handler, sleep(ms(600_000))).await.unwrap();
        let state = queue.state();
        assert_eq!((state.acked, state.dead.len(), state.delays.len()), (16, 0, 15));
    }
}

#[tokio::test(start_paused = true)]
async fn the_likeliest_culprit_runs_first_and_its_neighbors_wait_at_the_broker() {
    let queue = Queue::of(3);
    queue.state().waiting[1].1.crashes = 3;
    queue.state().waiting[2].1.crashes = 4;
    let mut started = Vec::new();
    let handler = json(|n: u32| {
        started.push(n);
        ready(Ok(()))
    });
    queue.consumer().run(handler, sleep(ms(10_000))).await.unwrap();
    assert_eq!(started, [2]);
    assert_eq!(queue.state().delays, [ms(30_000); 2]);
}

#[tokio::test(start_paused = true)]
async fn the_source_is_paused_once_for_each_group_of_suspects_and_for_no_other_message() {
    let queue = Queue::of(4);
    for ((due, delivery), (after, crashes)) in queue.state().waiting.iter_mut().zip([(0, 2), (1, 1), (2, 2), (0, 2)]) {
        *due += ms(after * 1000);
        delivery.crashes = crashes;
    }
    let (_, late) = queue.state().waiting.pop().unwrap();
    queue.state().prefetched.push(late);
    queue.consumer().run(json(|_: u32| ready(Ok(()))), queue.settled(4)).await.unwrap();
    assert_eq!(queue.state().pauses, 2);
}

/// Delivers a message with four crashes to a handler that fails with `error`, and then again after `further_crashes`.
/// Returns the reasons of the dead letters.
async fn dead_letters_after(error: AppError, further_crashes: u32) -> Vec<&'static str> {
    let queue = Queue::of(1);
    queue.state().waiting[0].1.crashes = 4;
    let error = &Cell::new(Some(error));
    let handler = |_: u32| async move {
        sleep(ms(1000)).await;
        error.take().map_or(Ok(()), Err)
    };
    queue.consumer().run(json(handler), sleep(ms(500))).await.unwrap();

    queue.state().waiting[0].1.crashes = further_crashes;
    queue.consumer().run(json(handler), queue.settled(1)).await.unwrap();
    queue.state().dead.clone()
}

#[tokio::test(start_paused = true)]
async fn a_failure_without_a_crash_resets_the_crash_count() {
    assert_eq!(dead_letters_after(AppError::Unavailable, 4).await, [""; 0]);
    assert_eq!(dead_letters_after(AppError::Unavailable, 5).await, ["crashed"]);
}

#[tokio::test(start_paused = true)]
async fn a_store_outage_only_caps_the_crash_count() {
    let outage = store_error().await;
    assert_eq!(dead_letters_after(AppError::Idem(outage.clone()), 1).await, [""; 0]);
    assert_eq!(dead_letters_after(AppError::Idem(outage), 2).await, ["crashed"]);
}
