//! Requests through the actix-web middleware, which 37d4830 introduced.

use actix_web::test::{TestRequest, call_service, init_service, read_body};
use actix_web::{App, HttpResponse, middleware::Condition, web};
use idem::http::IdempotencyLayer;
use idem::{Engine, Policy};
use tokio::task::LocalSet;

use crate::names::UNROUTED;
use crate::stack::scoped_by;

/// One request for each form of route pattern.
const REQUESTS: [(&str, &str, &[u8]); 3] = [
    ("/v1/orders/a%2fb?z=1&a=%41", "application/json", br#"{"b": [1, 2.50, null], "a": "\u00e9"}"#),
    ("/v1/years/2026/", "application/x-www-form-urlencoded", b"b=2&a=%41+x&a=1"),
    ("/v1/files/a/%62", "application/octet-stream", b"\x00\xff"),
];

async fn stamp() -> HttpResponse {
    let stamp = crate::keys::stamp().expect("a stamp").to_string();
    HttpResponse::Created().append_header(("link", "a")).append_header(("link", "b")).body(stamp)
}

/// Wraps the app in `outer` and its `/v1` scope in `inner`, and describes the response to each request.
async fn send_all(case: &str, outer: IdempotencyLayer, inner: Option<IdempotencyLayer>) -> Vec<String> {
    let patterns = ["/orders/{id}", r"/years/{year:\d{4}}/", "/files/{tail}*"];
    let scope = patterns.iter().fold(web::scope("/v1"), |scope, pattern| scope.route(pattern, web::post().to(stamp)));
    let inner = Condition::new(inner.is_some(), inner.unwrap_or_else(|| outer.clone()).for_actix());
    let app = init_service(App::new().wrap(outer.for_actix()).service(scope.wrap(inner))).await;
    let mut responses = Vec::new();
    for (index, (uri, content_type, body)) in REQUESTS.into_iter().enumerate() {
        let key = format!("0123456789-{case}-{index}");
        let keys = [("idempotency-key", key.as_str()), ("webhook-id", &key)];
        let headers = [("content-type", content_type), ("x-tenant", "acme"), ("x-user", "ada")].into_iter().chain(keys);
        let request = headers.fold(TestRequest::post().uri(uri), TestRequest::insert_header).set_payload(body);
        let response = call_service(&app, request.to_request()).await;
        let values = ["idempotent-replayed", "link"].into_iter().flat_map(|name| response.headers().get_all(name));
        let head = format!("{} {:?}", response.status().as_u16(), values.collect::<Vec<_>>());
        responses.push(format!("{case}: {head} {}", read_body(response).await.escape_ascii()));
    }
    responses
}

/// Sends the requests through each stack of middleware.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let tenant = scoped_by(engine, "x-tenant");
    let stacks = [
        ("unnamed", tenant.clone(), None),
        ("shared", IdempotencyLayer::shared(engine).name(UNROUTED), None),
        ("named", tenant.clone().name("orders"), None),
        ("compare-nothing", tenant.clone().compare_nothing(), None),
        ("webhook", IdempotencyLayer::shared(engine).name(UNROUTED).webhook(), None),
        ("user-in-tenant", tenant.clone(), Some(scoped_by(engine, "x-user"))),
        ("clone-with-policy", tenant.clone(), Some(tenant.policy(Policy::inherit().max_result(1 << 16)))),
    ];
    let mut responses = Vec::new();
    for (case, outer, inner) in stacks {
        responses.extend(LocalSet::new().run_until(Box::pin(send_all(case, outer, inner))).await);
    }
    responses
}
