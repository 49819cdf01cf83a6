//! Keys that end up in a store or at a provider, and that no fixture contains.

use axum::http::Uri;
use idem::http::webhook_key;
use idem::{Attempt, Engine, ProviderReply};

#[test]
fn a_webhook_key_is_the_id_and_a_digest_of_the_endpoint() {
    let key = webhook_key("evt_1", &Uri::from_static("https://example.com/webhooks/billing"));
    assert_eq!(key, "evt_1@eefce348107e45a96d67c6a19d6e7c21");
}

#[tokio::test]
async fn the_first_provider_key_is_the_downstream_key() {
    let body = async |attempt: Attempt| {
        let request = async |key| Ok::<_, idem::Error>(key == attempt.downstream_key("refund"));
        attempt.with_stable_provider_key("refund", request, |_| ProviderReply::Unknown).await
    };
    assert_eq!(Engine::in_memory().operation("refund").key(&7).run(body).await, Ok(true));
}
