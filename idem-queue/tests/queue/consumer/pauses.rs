//! How long a pause lasts if no message arrives that could end it.

use idem::metrics::QUEUE_PAUSED;
use idem_queue::{Delivery, History, Message, json};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::{Instant, sleep};

use super::{Queue, fail_if, store_error};
use crate::{AppError, app_rules, ms};

const VALID: &str = "1";
const UNPARSABLE: &str = "?";

fn add(queue: &Queue, payload: &'static str) {
    queue.state().waiting.push((Instant::now(), Delivery::new(Message::new(payload), History::default(), ())));
}

/// Runs a consumer whose store is down, and whose longest backoff is ten minutes.
async fn during_outage(scenario: impl AsyncFnOnce(&Queue, &dyn Fn() -> bool)) {
    let outage = store_error().await;
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let is_paused = || recorder.handle().render().contains(&format!("{QUEUE_PAUSED}{{queue=\"\"}} 1"));
    let queue = Queue::default();
    let consumer = queue.consumer().pause_after(2).rules(app_rules().backoff(ms(600_000), ms(600_000)));
    let handler = json(|_: u32| fail_if(true, AppError::Idem(outage.clone())));
    consumer.run(handler, scenario(&queue, &is_paused)).await.unwrap();
}

/// Pauses the consumer, and removes its messages as another consumer or an operator would.
async fn pause_and_empty(queue: &Queue, payload: &'static str) {
    add(queue, payload);
    add(queue, payload);
    sleep(ms(100)).await;
    queue.state().waiting.clear();
}

#[tokio::test(start_paused = true)]
async fn a_pause_ends_two_minutes_after_the_longest_backoff_and_returns_with_the_next_failure() {
    for payload in [VALID, UNPARSABLE] {
        during_outage(async |queue, is_paused| {
            pause_and_empty(queue, payload).await;
            sleep(ms(718_000)).await;
            assert!(is_paused(), "{payload}");
            sleep(ms(4000)).await;
            assert!(!is_paused(), "{payload}");

            let dead_letters = queue.state().dead.len();
            add(queue, payload);
            for _ in 0..60 {
                sleep(ms(30_000)).await;
                assert!(is_paused(), "the retries of one message keep the alert: {payload}");
            }
            assert_eq!(queue.state().dead.len(), dead_letters);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unparsable_message_does_not_renew_the_pause_of_an_outage() {
    during_outage(async |queue, is_paused| {
        pause_and_empty(queue, VALID).await;
        sleep(ms(700_000)).await;
        add(queue, UNPARSABLE);
        sleep(ms(22_000)).await;
        assert!(!is_paused());
    })
    .await;
}
