//! Tests of the rules, the consumer, the adapters and the outbox.

#![cfg(test)]

mod consumer;
#[cfg(feature = "rdkafka")]
mod kafka;
#[cfg(all(feature = "lapin", feature = "outbox", feature = "rdkafka", feature = "redis-streams"))]
mod lasting;
mod late;
#[cfg(any(feature = "lapin", feature = "rdkafka", feature = "redis-streams"))]
mod log;
mod manual;
#[cfg(all(feature = "outbox", feature = "redis-streams"))]
mod outbox;
#[cfg(feature = "lapin")]
mod payments;
#[cfg(feature = "lapin")]
mod rabbitmq;
#[cfg(feature = "redis-streams")]
mod redis_streams;
#[cfg(feature = "rdkafka")]
#[path = "../../../tests/compat/brokers/kafka.rs"]
mod released_kafka;
#[cfg(feature = "lapin")]
#[path = "../../../tests/compat/brokers/rabbitmq.rs"]
mod released_rabbitmq;
mod rules;
#[cfg(any(feature = "lapin", feature = "rdkafka", feature = "redis-streams"))]
mod suite;
#[cfg(any(feature = "lapin", feature = "rdkafka", feature = "redis-streams"))]
mod worker;

use std::time::Duration;

use tokio::time::{sleep, timeout};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            sleep(ms(20)).await;
        }
    };
    timeout(Duration::from_mins(2), waiting).await.expect("the condition did not hold in time");
}

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error("failed")]
    Failed,
    #[error("invalid")]
    Invalid,
    #[error("unavailable")]
    Unavailable,
    #[error("{0}")]
    Idem(#[from] idem::Error),
    #[error(transparent)]
    Hidden(idem::Error),
}

fn app_rules() -> idem_queue::Rules<AppError> {
    idem_queue::Rules::new()
        .max_failures(3)
        .permanent(|error| matches!(error, AppError::Invalid))
        .transient(|error| matches!(error, AppError::Unavailable))
}
