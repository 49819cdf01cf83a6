//! A second `policy` or `verdict`, on one layer, on a clone and on an inner layer.

use std::time::Duration;

use http::StatusCode;
use idem::http::{IdempotencyLayer, Verdict};
use idem::{OnConflict, OnCrash, Policy};

use super::{ask, on_each};
use crate::support::{layer, send};

const WAIT: OnConflict = OnConflict::Wait(Duration::from_secs(5));

/// Runs `test` with `earlier` and `later` on one layer, on a layer and its inner clone, and on two separate layers.
async fn on_each_stack(
    earlier: impl Fn(IdempotencyLayer) -> IdempotencyLayer,
    later: impl Fn(IdempotencyLayer) -> IdempotencyLayer,
    test: impl AsyncFn(crate::support::Service),
) {
    for stack in 0..3 {
        let layers = |bare: IdempotencyLayer| match stack {
            0 => vec![later(earlier(bare))],
            1 => vec![later(earlier(bare.clone())), earlier(bare)],
            _ => vec![later(bare.clone()), earlier(bare)],
        };
        on_each(layers, async |service, _| test(service).await).await;
    }
}

#[tokio::test]
async fn a_later_policy_keeps_at_most_once_and_discard_result() {
    let protected = Policy::inherit().at_most_once().discard_result();
    for later in [Policy::inherit().on_conflict(WAIT), Policy::new().max_result(4096)] {
        on_each_stack(
            |layer| layer.policy(protected),
            |layer| layer.policy(later),
            async |service| {
                for (action, code) in [("502", "unknown_outcome"), ("200", "result_not_kept")] {
                    let request = || service.post(&format!("/shop/{action}"), action);
                    send(request()).await;
                    send(request()).await.assert_problem(409, code);
                }
                assert_eq!(service.runs(), 2);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn a_later_policy_can_relax_a_protection_by_naming_it() {
    let layer = layer(&idem::Engine::in_memory()).policy(Policy::inherit().at_most_once());
    let service = super::apps::axum(vec![layer.policy(Policy::inherit().on_crash(OnCrash::Rerun))]).await;
    for run in ["1", "2"] {
        assert_eq!(ask(&service, "502").await.text(), run);
    }
}

#[tokio::test]
async fn a_later_verdict_keeps_the_stricter_verdicts_that_it_does_not_change() {
    let earlier = |status: StatusCode| match status.as_u16() {
        501 | 502 => Verdict::Keep,
        402 => Verdict::Release,
        503 => Verdict::Reject,
        _ => status.into(),
    };
    let later = |status: StatusCode| if status == 501 { Verdict::Reject } else { status.into() };
    on_each_stack(
        |layer| layer.verdict(earlier),
        |layer| layer.verdict(later),
        async |service| {
            // The second request runs after `Reject`, and is a mismatch after any other verdict.
            for (action, runs) in [("502", 1), ("402", 1), ("503", 1), ("501", 2), ("400", 2)] {
                let before = service.runs();
                for body in ["a", "b"] {
                    send(service.post(&format!("/shop/{action}"), action).body(body)).await;
                }
                assert_eq!(service.runs() - before, runs, "{action}");
            }
            assert!(send(service.post("/shop/502", "502").body("a")).await.is_replay());
        },
    )
    .await;
}
