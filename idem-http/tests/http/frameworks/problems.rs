//! The problems that a handler returns, and the problems of the webhook preset.

use idem::Policy;
use idem::http::IdempotencyLayer;

use super::{on_each, plain};
use crate::support::{Answer, Service, send};

fn at_most_once(layer: IdempotencyLayer) -> Vec<IdempotencyLayer> {
    vec![layer.policy(Policy::inherit().at_most_once())]
}

/// Sends `action` twice, and returns the second response and the number of runs.
async fn retried(service: &Service, action: &str) -> (Answer, usize) {
    let before = service.runs();
    let request = || service.post(&format!("/shop/{action}"), action);
    send(request()).await;
    (send(request()).await, service.runs() - before)
}

#[tokio::test]
async fn a_problem_blocks_the_key_under_at_most_once() {
    on_each(at_most_once, async |service, _| {
        for action in ["conflict", "mismatch", "invalid_key", "shut_down", "conflict-429"] {
            let (retry, runs) = retried(&service, action).await;
            assert_eq!((retry.problem(), runs), ((409, "unknown_outcome".to_owned()), 1), "{action}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_handlers_verdict_prevails_over_its_problem() {
    on_each(at_most_once, async |service, _| {
        for action in ["conflict-reject", "mismatch-reject", "shut_down-reject", "shut_down-release"] {
            assert_eq!(retried(&service, action).await.1, 2, "{action}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_problem_allows_a_retry_by_default() {
    on_each(plain, async |service, _| {
        for action in ["conflict", "mismatch", "shut_down", "conflict-200"] {
            assert_eq!(retried(&service, action).await.1, 2, "{action}");
        }
    })
    .await;
}

fn webhook(layer: IdempotencyLayer) -> Vec<IdempotencyLayer> {
    vec![layer.webhook()]
}

async fn deliver(service: &Service, action: &str) -> Answer {
    send(service.post(&format!("/shop/{action}"), "k").header("webhook-id", "evt_1")).await
}

#[tokio::test]
async fn a_webhook_responds_to_a_duplicate_in_flight_with_503() {
    on_each(webhook, async |service, _| {
        let (first, duplicate) = tokio::join!(deliver(&service, "slow"), async {
            service.shop.begun(1).await;
            let duplicate = deliver(&service, "slow").await;
            service.shop.gate.add_permits(1);
            duplicate
        });
        duplicate.assert_problem(503, "conflict");
        assert_eq!((first.status, duplicate.header("retry-after"), service.runs()), (200, None, 1));
    })
    .await;
}

#[tokio::test]
async fn a_webhook_responds_to_a_retryable_problem_of_its_handler_with_503() {
    on_each(webhook, async |service, _| {
        for code in ["conflict", "conflict", "shut_down"] {
            let answer = deliver(&service, code).await;
            answer.assert_problem(503, code);
            assert_eq!(answer.header("retry-after"), None);
        }
        assert_eq!(service.runs(), 3);
        for (action, status) in [("409", 409), ("conflict-429", 429), ("mismatch", 422)] {
            let answer = deliver(&service, action).await;
            assert_eq!((answer.status, answer.header("retry-after")), (status, None), "{action}");
        }
    })
    .await;
}
