//! The staging layer.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::{Router, body::Body, extract::State, routing::post};
use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use idem::Engine;
use idem::http::IdempotencyLayer;
use idem::testing::{BufferedBody, DuplicateCounts, DuplicateLayer};
use tower::{Layer as _, ServiceExt as _, service_fn};

use crate::bank::Bank;

fn keyed() -> Request<Body> {
    Request::post("/").header("idempotency-key", "6f1d0c52-9b3e-4a77-8c21-d5e4f0a9b813").body(Body::from("42")).unwrap()
}

/// The paused clock only advances once all background tasks have finished.
async fn settled(layer: &DuplicateLayer) -> DuplicateCounts {
    tokio::time::sleep(Duration::from_secs(1)).await;
    layer.counts()
}

#[tokio::test(start_paused = true)]
async fn exposes_a_route_without_the_idempotency_layer() {
    let route = post(async |bank: State<Bank>| {
        bank.book("charge").await;
        if bank.entries().len() == 1 { StatusCode::CREATED } else { StatusCode::CONFLICT }
    });
    let protected = route.clone().layer(IdempotencyLayer::shared(&Engine::in_memory()).name("pay"));
    for (route, charges, diverged) in [(route, 2, 1), (protected, 1, 0)] {
        let bank = Bank::default();
        let layer = DuplicateLayer::new().share(1.0);
        let app = Router::new().route("/", route).layer(layer.clone()).with_state(bank.clone());
        assert_eq!(app.oneshot(keyed()).await.unwrap().status(), StatusCode::CREATED);
        let counts = settled(&layer).await;
        assert_eq!((bank.entries().len(), counts.duplicated, counts.diverged), (charges, 1, diverged));
    }
}

#[tokio::test(start_paused = true)]
async fn duplicates_five_percent_of_the_requests_that_have_a_key() {
    let layer = DuplicateLayer::new();
    let service = layer.layer(service_fn(async |_| Ok::<_, Infallible>(Response::new(()))));
    for request in (0..10_000).flat_map(|_| [keyed(), Request::default()]) {
        service.clone().oneshot(request).await.unwrap();
    }
    let counts = settled(&layer).await;
    assert_eq!(counts.eligible, 10_000);
    // Seven standard deviations on either side of 500.
    assert!((347..653).contains(&counts.duplicated), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn passes_on_trailers_large_bodies_and_errors() {
    const MIB: usize = 1 << 20;
    let data = |length| Ok(Frame::data(Bytes::from(vec![0; length])));
    let cases = [
        (vec![data(MIB), data(MIB), Ok(Frame::trailers(HeaderMap::new()))], vec![Some((2 * MIB, true)); 2], 0),
        (vec![data(2 * MIB), data(1), data(1)], vec![Some((2 * MIB + 2, false))], 1),
        (vec![data(1), Err("reset")], vec![None], 1),
    ];
    for (frames, expected, skipped) in cases {
        let layer = DuplicateLayer::new().share(1.0).when(|_| true);
        let received = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&received);
        let service = layer.layer(service_fn(move |request: Request<BufferedBody<Body>>| {
            let log = Arc::clone(&log);
            async move {
                let body = request.into_body().collect().await.ok();
                let has_trailers = body.as_ref().is_some_and(|body| body.trailers().is_some());
                log.lock().unwrap().push(body.map(|body| (body.to_bytes().len(), has_trailers)));
                Ok::<_, Infallible>(Response::new(()))
            }
        }));
        service.oneshot(Request::new(Body::new(StreamBody::new(futures_util::stream::iter(frames))))).await.unwrap();
        assert_eq!(settled(&layer).await.skipped, skipped);
        assert_eq!(*received.lock().unwrap(), expected);
    }
}

#[test]
#[should_panic(expected = "between 0.0 and 1.0, but is 5")]
fn rejects_a_percentage_as_the_share() {
    let _ = DuplicateLayer::new().share(5.0);
}

#[tokio::test(start_paused = true)]
async fn waits_for_a_protected_response_that_is_still_streaming() {
    for (seconds, diverged) in [(3, 0), (100, 1)] {
        let route = post(async move |bank: State<Bank>| {
            bank.book("charge").await;
            Body::from_stream(futures_util::stream::once(async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok::<_, Infallible>("receipt")
            }))
        });
        let route = route.layer(IdempotencyLayer::shared(&Engine::in_memory()).name("pay"));
        let bank = Bank::default();
        let layer = DuplicateLayer::new().share(1.0);
        let app = Router::new().route("/", route).layer(layer.clone()).with_state(bank.clone());
        let body = app.oneshot(keyed()).await.unwrap().into_body().collect().await.unwrap();
        assert_eq!(body.to_bytes(), "receipt");
        tokio::time::sleep(Duration::from_mins(1)).await;
        let counts = layer.counts();
        assert_eq!((bank.entries().len(), counts.duplicated, counts.diverged), (1, 1, diverged));
    }
}
