//! Responses that are shorter than their `Content-Length`.

use idem::Engine;

use super::{apps, ask, on_each, plain, settled};
use crate::support::{layer, send};

#[tokio::test]
async fn a_body_that_ends_early_is_not_replayed() {
    on_each(plain, async |service, _| {
        for _ in 0..2 {
            ask(&service, "short-200").await.assert_problem(500, "result_not_kept");
        }
        assert_eq!(service.runs(), 1);
    })
    .await;
}

#[tokio::test]
async fn a_stream_that_ends_early_after_its_head_was_sent_is_not_replayed() {
    on_each(plain, async |service, _| {
        let response = service.post("/shop/short-stream", "k").send().await.unwrap();
        service.shop.gate.add_permits(1);
        response.bytes().await.expect_err("the body is incomplete");
        settled(&service, "short-stream").await.assert_problem(500, "result_not_kept");
        assert_eq!(service.runs(), 1);
    })
    .await;
}

#[tokio::test]
async fn a_status_without_a_body_can_declare_any_length() {
    on_each(plain, async |service, _| {
        for (action, status) in [("short-204", 204), ("short-304", 304)] {
            for is_replay in [false, true] {
                // The header may confuse the client about what follows, so don't reuse the connection.
                let request = service.post(&format!("/shop/{action}"), action).header("connection", "close");
                let answer = send(request).await;
                assert_eq!((answer.status, answer.is_replay()), (status, is_replay));
            }
        }
    })
    .await;
}

#[tokio::test]
async fn a_stale_header_does_not_count_on_actix_web() {
    let service = apps::actix(vec![layer(&Engine::in_memory())]);
    service.shop.gate.add_permits(1);
    let replay = settled(&service, "stale-stream").await;
    assert_eq!((replay.text(), replay.is_replay(), service.runs()), ("ab", true, 1));
}
