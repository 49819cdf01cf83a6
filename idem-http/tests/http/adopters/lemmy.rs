//! Lemmy, on actix-web: a signed-in user's key is used up for two minutes, and any duplicate gets an empty 422.

use std::time::Duration;

use http::{Method, Response, StatusCode};
use idem::http::{Admission, IdempotencyLayer, Verdict};
use idem::{Engine, Policy};

use crate::frameworks::apps::actix;
use crate::support::{Tenant, layer, send};

fn idempotency(per_user: IdempotencyLayer) -> IdempotencyLayer {
    per_user
        .name("api")
        .admit(|request, _| {
            let applies =
                [Method::POST, Method::PUT].contains(&request.method) && request.extensions.get::<Tenant>().is_some();
            let key = request.headers.get("idempotency-key").filter(|key| applies && key.len() <= 32);
            key.map_or(Admission::pass(), Admission::key)
        })
        .compare_nothing()
        .verdict(|_| Verdict::Keep)
        .policy(Policy::inherit().retention(Duration::from_mins(2)).discard_result())
        .render_errors(|problem, _| {
            let mut response = Response::new(String::new());
            *response.status_mut() = if problem.status() == StatusCode::CONFLICT {
                StatusCode::UNPROCESSABLE_ENTITY
            } else {
                problem.status()
            };
            response
        })
}

#[tokio::test]
async fn any_duplicate_gets_an_empty_422() {
    let service = actix(vec![idempotency(layer(&Engine::in_memory()))]);
    assert_eq!(send(service.post("/shop/200", "finished")).await.status, 200);
    assert_eq!(send(service.post("/shop/500", "failed")).await.status, 500);
    tokio::spawn(send(service.post("/shop/slow", "running")));
    service.shop.begun(3).await;
    for key in ["finished", "failed", "running"] {
        let duplicate = send(service.post("/shop/echo", key).body("another request")).await;
        assert_eq!((duplicate.status, duplicate.text(), service.runs()), (422, "", 3));
    }
}

#[tokio::test]
async fn other_users_anonymous_requests_and_long_keys_are_served() {
    let service = actix(vec![idempotency(layer(&Engine::in_memory()))]);
    let put = || service.client.put(format!("{}/shop/200", service.url)).header("idempotency-key", "k");
    let long = || service.post("/shop/200", &"k".repeat(33));
    for request in [put().bearer_auth("token-of-a"), put().bearer_auth("token-of-b"), put(), put(), long(), long()] {
        assert_eq!(send(request).await.status, 200);
    }
    assert_eq!(send(put().bearer_auth("token-of-a")).await.status, 422);
}
