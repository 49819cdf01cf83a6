//! What happens at the shutdown timeout.

use std::future::pending;
use std::time::Duration;

use idem::{Engine, ErrorKind};
use idem_queue::{Consumer, Delivery, History, Message, QueueError, Reason, Source};
use tokio::time::{Instant, sleep};

use super::Queue;
use crate::{AppError, ms};

fn endless(_: Message) -> impl Future<Output = Result<(), AppError>> {
    pending()
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_handlers_message_is_handed_back_but_its_key_is_not_released() {
    let queue = Queue::of(1);
    let engine = Engine::in_memory();
    let call = || engine.operation("pay").key("k").at_most_once();
    let handler = |_: Message| call().run(async |_| pending::<Result<(), AppError>>().await);
    let consumer = queue.consumer().shutdown_timeout(ms(1000));
    assert!(matches!(consumer.run(handler, sleep(ms(1000))).await, Err(QueueError::ShutdownTimeout)));
    assert_eq!(queue.state().delays, [Duration::ZERO]);
    assert_eq!(queue.state().waiting[0].1.history, History::default());

    sleep(ms(600_000)).await;
    let error: idem::Error = call().run(async |_| Ok(())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownOutcome);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_arrives_after_the_timeout_is_handed_back_with_its_crashes() {
    let queue = Queue::of(1);
    queue.state().waiting[0].1.crashes = 1;
    let handler = |_: Message| async { Err::<(), _>(AppError::Invalid) };
    let result = queue.consumer().shutdown_timeout(ms(1)).run(handler, sleep(ms(1))).await;
    assert!(matches!(result, Err(QueueError::ShutdownTimeout)));
    assert_eq!(queue.state().waiting[0].1.history.to_string(), "0:0:0:1:");
}

/// A source whose broker stops replying after the deliveries.
struct Silent(Queue);

impl Source for Silent {
    type Receipt = ();

    fn name(&self) -> &'static str {
        "silent"
    }

    async fn receive(&self, max: usize) -> Result<Vec<Delivery<()>>, QueueError> {
        self.0.receive(max).await
    }

    async fn ack(&self, _: &Delivery<()>) -> Result<(), QueueError> {
        pending().await
    }

    async fn retry(&self, _: &Delivery<()>, _: Duration) -> Result<(), QueueError> {
        pending().await
    }

    async fn dead_letter(&self, _: &Delivery<()>, _: &Reason) -> Result<(), QueueError> {
        pending().await
    }

    async fn close(&mut self) -> Result<(), QueueError> {
        sleep(ms(1000)).await;
        self.0.state().dead.push("closing");
        pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn handing_back_and_closing_share_ten_seconds() {
    let queue = Queue::of(1);
    let started = Instant::now();
    let result = Consumer::new(Silent(queue.clone())).shutdown_timeout(ms(2000)).run(endless, sleep(ms(1000))).await;
    assert!(matches!(result, Err(QueueError::ShutdownTimeout)));
    assert_eq!((started.elapsed().as_secs(), &queue.state().dead[..]), (13, &["closing"][..]));
}
