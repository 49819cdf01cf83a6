//! One request for each content type, sent through the tower layer.

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, Response};
use axum::{Router, routing::post};
use idem::Engine;
use idem::http::IdempotencyLayer;
use tower::{Layer, ServiceExt};

use crate::names::{ORDERS, UNROUTED};

const REQUESTS: &[(&str, &[u8])] = &[
    ("application/json", br#"{"b": [1, 2.50, null], "a": "\u00e9", "big": 18446744073709551615}"#),
    ("Application/JSON; charset=UTF-8", b"{}"),
    ("application/json", b"{malformed"),
    ("application/merge-patch+json", br#"{"note": null}"#),
    ("application/x-www-form-urlencoded", b"b=2&a=%41+x&a=1"),
    (
        "multipart/form-data; boundary=XyZ",
        b"--XyZ\r\nContent-Disposition: form-data; name=\"f\"; filename=\"a.bin\"\r\n\r\n\x00\xff\r\n--XyZ--\r\n",
    ),
    ("multipart/mixed; boundary=\"XyZ\"", b"--XyZ\r\n\r\npart\r\n--XyZ--\r\n"),
    ("text/plain; charset=iso-8859-1", b"caf\xe9"),
    ("application/xml", b"<pay cents='5'/>"),
    ("application/octet-stream", b"\x00\x01\xff\n\n"),
    ("application/grpc", b"\x00\x00\x00\x00\x02\x08\x05"),
    ("", b"untyped"),
    ("", b""),
];

/// Echoes the start of the request, with a header that differs for every execution.
async fn echo(headers: axum::http::HeaderMap, body: Bytes) -> Response<Body> {
    let stamp = crate::keys::stamp().expect("a stamp");
    let mut response = Response::builder().status(201).header("x-stamp", stamp).header("link", "a").header("link", "b");
    if let Some(content_type) = headers.get("content-type") {
        response = response.header("content-type", content_type);
        if content_type == "application/grpc" {
            response = response.status(200).header("grpc-status", 0);
        }
    }
    response.body(body.slice(..body.len().min(32)).into()).expect("a response")
}

/// Sends each request through a scoped layer inside a router and a shared layer around one, and describes the responses.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let routes = Router::new().route("/orders/{id}", post(echo));
    let inside = Router::new()
        .nest("/v1", routes.clone().layer(IdempotencyLayer::new(engine, |_| Some(("eu", 7))).name(ORDERS)));
    let around = IdempotencyLayer::shared(engine).name(UNROUTED).layer(Router::new().nest("/v1", routes));
    let large = format!("[{}1]", "1, ".repeat(30_000));
    let mut responses = Vec::new();
    let requests = REQUESTS.iter().map(|(content_type, body)| (*content_type, body.to_vec()));
    for (index, (content_type, body)) in requests.chain([("application/json", large.into_bytes())]).enumerate() {
        let request = |uri: &str, key: String| {
            let request = Request::post(uri).header("idempotency-key", key);
            let request = if content_type.is_empty() { request } else { request.header("content-type", content_type) };
            request.body(Body::from(body.clone())).expect("a request")
        };
        let Ok(scoped) =
            inside.clone().oneshot(request("/v1/orders/a%2fb?z=1&a=%41", format!("\"key {index}\""))).await;
        let Ok(shared) = around.clone().oneshot(request("/v1/orders/7", format!("0123456789abcdef-{index}"))).await;
        for response in [scoped, shared.map(Body::new)] {
            let (parts, body) = response.into_parts();
            let names = ["idempotent-replayed", "x-stamp", "link", "content-type", "grpc-status"];
            let values = names.iter().flat_map(|name| parts.headers.get_all(*name));
            let values: Vec<_> = values.map(|value| value.to_str().expect("ASCII")).collect();
            let body = to_bytes(body, usize::MAX).await.expect("a body");
            responses.push(format!("{} [{}] {}", parts.status.as_u16(), values.join(" | "), body.escape_ascii()));
        }
    }
    responses
}
