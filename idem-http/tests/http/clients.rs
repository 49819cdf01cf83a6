//! The recipe for clients, as the documentation shows it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::IntoResponse as _;
use axum::routing::post;

use crate::support::serve;

include!("../../recipes/client.rs");

pub(crate) async fn send_until_done(request: RequestBuilder) -> (StatusCode, Bytes) {
    send(request, &TpsBudget::default()).await.expect("a response")
}

/// What a service says, one try after the other. The last one is the client's response.
const CASES: [&[(u16, Option<&str>, &str)]; 11] = [
    &[(409, Some("Sun, 06 Nov 1994 08:49:37 GMT"), ""), (201, None, "")],
    &[(400, None, r#"{"retryable":true}"#), (201, None, "")],
    &[(201, None, "")],
    &[(503, Some("0"), ""), (201, None, "")],
    &[(408, None, ""), (429, Some("0"), ""), (500, None, "no JSON"), (200, None, "")],
    &[(409, Some("0"), r#"{"retryable":true}"#), (201, None, "")],
    &[(409, None, "")],
    &[(409, Some("0"), r#"{"retryable":false}"#)],
    &[(500, None, r#"{"retryable":false}"#)],
    &[(400, None, "")],
    &[(422, Some("0"), "")],
];

#[tokio::test]
async fn the_client_retries_only_retryable_responses_and_reuses_its_key() {
    for says in CASES {
        let keys = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&keys);
        let handler = async move |headers: HeaderMap| {
            let mut keys = seen.lock().expect("no panic under it");
            let (status, after, body) = says[keys.len()];
            keys.push(headers["idempotency-key"].to_str().expect("text").to_owned());
            let mut response = (StatusCode::from_u16(status).expect("a status"), body).into_response();
            if let Some(after) = after {
                response.headers_mut().insert("retry-after", HeaderValue::from_static(after));
            }
            response
        };
        let service = serve(Router::new().route("/", post(handler))).await;
        let (status, _) = send_until_done(service.client.post(&service.url)).await;
        let keys = keys.lock().expect("no panic under it");
        assert_eq!((status.as_u16(), keys.len()), (says[says.len() - 1].0, says.len()), "{says:?}");
        assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), 1, "one key for all tries");
    }
}

#[tokio::test]
async fn without_a_budget_the_client_does_not_retry() {
    let service = serve(Router::new().route("/", post(async || StatusCode::SERVICE_UNAVAILABLE))).await;
    let none = TpsBudget::new(Duration::from_mins(1), 0, 0.0);
    let sent = tokio::time::timeout(Duration::from_secs(20), send(service.client.post(&service.url), &none)).await;
    assert_eq!(sent.expect("at once").expect("a response").0, 503);
}

#[tokio::test(start_paused = true)]
async fn a_try_without_a_response_times_out() {
    let service = serve(Router::new().route("/", post(std::future::pending::<()>))).await;
    let sent = tokio::time::timeout(Duration::from_secs(20), send_once(service.client.post(&service.url))).await;
    assert!(sent.expect("the client's own timeout").unwrap_err().is_timeout());
}
