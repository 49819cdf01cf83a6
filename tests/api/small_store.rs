//! A store's limit on results applies behind the HTTP layer and the kit's wrapper.
#![cfg(all(feature = "axum", feature = "testing"))]

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::{Router, routing::post};
use idem::http::IdempotencyLayer;
use idem::store::protocol::{List, Page, Step, Stored};
use idem::store::{RecordStore, StoreError};
use idem::testing::FaultyStore;
use idem::{Engine, Identity, MemoryStore};
use tower::ServiceExt as _;

/// A store that holds results of 1,000 bytes.
#[derive(Debug)]
struct Small(MemoryStore);

impl RecordStore for Small {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        self.0.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.0.page(request).await
    }

    fn result_limit(&self) -> usize {
        1000
    }
}

#[tokio::test]
async fn a_larger_response_is_delivered_once_and_is_not_stored() {
    for (bytes, duplicate_status) in [(500, 200), (2000, 500)] {
        let engine = Engine::new(FaultyStore::new(Small(MemoryStore::new())));
        let runs = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&runs);
        let handler = async move || {
            counted.fetch_add(1, SeqCst);
            "x".repeat(bytes)
        };
        let app = Router::new().route("/", post(handler)).layer(IdempotencyLayer::shared(&engine).name("reports"));
        let send = async || {
            let request = Request::post("/").header("idempotency-key", "8e03978e-40d5-43e8-bc93-6894a57f9324");
            app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
        };
        assert_eq!(to_bytes(send().await.into_body(), usize::MAX).await.unwrap().len(), bytes);
        assert_eq!(send().await.status(), duplicate_status);
        assert_eq!(runs.load(SeqCst), 1);
    }
}
