//! `PUT` and `DELETE` requests.

use http::{HeaderName, Method};
use idem::Policy;
use idem::http::IdempotencyLayer;

use super::{ask, on_each, plain};
use crate::support::{Service, send};

type Change = fn(IdempotencyLayer) -> IdempotencyLayer;

/// Sends a `PUT` and a `DELETE` twice each, with the key in `header`, and returns how often each ran.
async fn runs(service: &Service, header: &str) -> Vec<usize> {
    let mut runs = Vec::new();
    for method in [Method::PUT, Method::DELETE] {
        let before = service.runs();
        for _ in 0..2 {
            let request = service.client.request(method.clone(), format!("{}/shop/200", service.url));
            assert_eq!(send(request.header(header, method.as_str()).bearer_auth("token-of-acme")).await.status, 200);
        }
        runs.push(service.runs() - before);
    }
    runs
}

#[tokio::test]
async fn a_put_or_delete_runs_once_if_it_has_the_layers_header() {
    let cases: [(Change, &str); 4] = [
        (|layer| layer, "idempotency-key"),
        (|layer| layer.required().policy(Policy::inherit().at_most_once()), "idempotency-key"),
        (|layer| layer.compare_with(|_, _| Some(())), "idempotency-key"),
        (|layer| layer.header(HeaderName::from_static("x-key")), "x-key"),
    ];
    for (configure, header) in cases {
        on_each(
            |layer| vec![configure(layer)],
            async |service, _| {
                assert_eq!(runs(&service, header).await, [1, 1]);
                assert_eq!(runs(&service, "x-unrelated").await, [2, 2]);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn a_list_of_methods_or_an_uncompared_method_leaves_them_unprotected() {
    let cases: [(Change, &str, [usize; 2]); 5] = [
        (|layer| layer.methods([Method::POST, Method::PATCH]), "idempotency-key", [2, 2]),
        (IdempotencyLayer::compare_nothing, "idempotency-key", [2, 2]),
        (|layer| layer.webhook().methods([Method::POST]), "webhook-id", [2, 2]),
        (|layer| layer.webhook().header(HeaderName::from_static("x-delivery")), "x-delivery", [2, 2]),
        (|layer| layer.compare_nothing().methods([Method::DELETE]).methods([Method::PUT]), "idempotency-key", [1, 2]),
    ];
    for (configure, header, expected) in cases {
        on_each(|layer| vec![configure(layer)], async |service, _| assert_eq!(runs(&service, header).await, expected))
            .await;
    }
}

#[tokio::test]
async fn a_webhook_runs_a_put_once_if_it_has_a_standard_header_and_serves_an_ordinary_one() {
    let cases: [(Change, &str); 3] = [
        (IdempotencyLayer::webhook, "webhook-id"),
        (IdempotencyLayer::webhook, "svix-id"),
        (|layer| layer.webhook().compare_with(|_, _| Some(())), "webhook-id"),
    ];
    for (configure, header) in cases {
        on_each(
            |layer| vec![configure(layer)],
            async |service, _| {
                assert_eq!(runs(&service, header).await, [1, 2]);
                assert_eq!(runs(&service, "idempotency-key").await, [2, 2]);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn a_delete_with_the_key_of_a_post_is_a_mismatch() {
    on_each(plain, async |service, _| {
        ask(&service, "200").await;
        let delete = service.client.delete(format!("{}/shop/200", service.url)).header("idempotency-key", "k");
        send(delete.bearer_auth("token-of-acme")).await.assert_problem(422, "mismatch");
    })
    .await;
}
