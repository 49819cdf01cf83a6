//! One application, served by axum and by actix-web. Nested layers are listed from the inside out.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt as _, iter};
use idem::http::{IdempotencyLayer, Problem, StreamFailed, Verdict};
use idem::{Attempt, ErrorKind, idempotent};

use crate::support::{Service, Shop};

/// How long the outermost middleware waits for a request with the header `impatient`.
const PATIENCE: Duration = Duration::from_millis(50);
/// The actions that start with `short` or `stale` declare this length, and send less.
const TEN_BYTES: (&str, &str) = ("content-length", "10");
const EVENT_STREAM: (&str, &str) = ("content-type", "text/event-stream");

struct Reply {
    status: u16,
    verdict: Option<Verdict>,
    body: Content,
}

enum Content {
    Full(Bytes),
    Stream(BoxStream<'static, Result<Bytes, StreamFailed>>),
    Problem(Problem),
}

/// Fails as a nested call does. The action is the problem's code, optionally followed by a dash and what the handler
/// adds to it.
fn problem(action: &str) -> Option<Reply> {
    let (code, addition) = action.split_once('-').unwrap_or((action, ""));
    let kinds = [ErrorKind::InFlight, ErrorKind::Mismatch, ErrorKind::InvalidKey, ErrorKind::ShutDown];
    let problem = Problem::from(kinds.into_iter().find(|kind| kind.as_str() == code)?);
    let verdict = match addition {
        "reject" => Some(Verdict::Reject),
        "release" => Some(Verdict::Release),
        _ => None,
    };
    let status = addition.parse().unwrap_or(problem.status().as_u16());
    Some(Reply { status, verdict, body: Content::Problem(problem) })
}

#[idempotent(name = "step", key = 1 + number)]
async fn step(number: u8) -> Result<u8, idem::Error> {
    Ok(number)
}

async fn pass_gate(shop: &Shop) {
    shop.gate.acquire().await.expect("a gate").forget();
}

async fn act(shop: Shop, action: &str, attempt: Option<Attempt>, body: Bytes) -> Reply {
    let run = shop.run();
    let text = |status, text: String| Reply { status, verdict: None, body: Content::Full(text.into()) };
    match action {
        "echo" => Reply { status: 201, verdict: None, body: Content::Full(body) },
        "declined" => Reply { verdict: Some(Verdict::Keep), ..text(402, run.to_string()) },
        "slow" => {
            pass_gate(&shop).await;
            let has_attempt = attempt.is_some_and(|attempt| attempt.identity() == Attempt::current().identity());
            text(200, format!("{run} {has_attempt} {:?}", step(7).await))
        }
        "short-200" | "short-204" | "short-304" => {
            let chunks = iter((action == "short-200").then(|| Ok(Bytes::from("01234"))));
            Reply {
                body: Content::Stream(chunks.boxed()),
                ..text(action[6..].parse().expect("a status"), String::new())
            }
        }
        "stream" | "short-stream" | "stale-stream" | "events" | "cut-events" => {
            let is_cut = action == "cut-events" && run == 1;
            let chunks = iter(["a", "", "b"]).then(move |chunk| {
                let shop = shop.clone();
                async move {
                    if chunk == "b" {
                        pass_gate(&shop).await;
                        if is_cut {
                            return Err(StreamFailed::new("a deploy"));
                        }
                    }
                    Ok(Bytes::from(chunk))
                }
            });
            Reply { status: 200, verdict: None, body: Content::Stream(chunks.boxed()) }
        }
        other => problem(other).unwrap_or_else(|| text(other.parse().expect("a status"), run.to_string())),
    }
}

pub(crate) async fn axum(layers: Vec<IdempotencyLayer>) -> Service {
    use axum::body::Body;
    use axum::extract::{DefaultBodyLimit, Path, Request, State};
    use axum::http::StatusCode;
    use axum::middleware::{Next, from_fn};
    use axum::response::{IntoResponse as _, Response};
    use axum::{Extension, Router};

    let handler = async |State(shop), Path(action): Path<String>, extensions: http::Extensions, body| {
        let Reply { status, verdict, body } = act(shop, &action, extensions.get().cloned(), body).await;
        let headers = [("location", "/1"), ("set-cookie", "session=secret")];
        let content_type = action.ends_with("events").then_some([EVENT_STREAM]);
        let length = action.starts_with("short").then_some([TEN_BYTES]);
        let body = match body {
            Content::Full(bytes) => Response::new(Body::from(bytes)),
            Content::Stream(chunks) => Response::new(Body::from_stream(chunks)),
            Content::Problem(problem) => problem.into_response(),
        };
        (StatusCode::from_u16(status).expect("a status"), verdict.map(Extension), headers, content_type, length, body)
    };
    let timeout = from_fn(async |request: Request, next: Next| {
        let limit = if request.headers().contains_key("impatient") { PATIENCE } else { Duration::MAX };
        tokio::time::timeout(limit, next.run(request)).await.map_err(|_| StatusCode::GATEWAY_TIMEOUT).into_response()
    });
    let routes = Router::new().route("/shop/{action}", axum::routing::any(handler)).layer(DefaultBodyLimit::disable());
    crate::support::serve(layers.into_iter().fold(routes, Router::route_layer).layer(timeout)).await
}

pub(crate) fn actix(layers: Vec<IdempotencyLayer>) -> Service {
    use actix_web::body::{BodyStream, SizedStream};
    use actix_web::dev::Service as _;
    use actix_web::error::ErrorGatewayTimeout;
    use actix_web::http::StatusCode;
    use actix_web::middleware::Condition;
    use actix_web::{App, HttpMessage as _, HttpRequest, HttpResponse, HttpServer, ResponseError as _, web};

    use crate::support::Tenant;

    async fn handler(
        request: HttpRequest,
        shop: web::Data<Shop>,
        action: web::Path<String>,
        body: Bytes,
    ) -> HttpResponse {
        let attempt = request.extensions().get().cloned();
        let Reply { status, verdict, body } = act(Shop::clone(&shop), &action, attempt, body).await;
        // This panics unless the handler is still on its worker's `LocalSet`.
        actix_web::rt::spawn(async {});
        let status = StatusCode::from_u16(status).expect("a status");
        let mut response = HttpResponse::build(status);
        response.insert_header(("location", "/1")).insert_header(("set-cookie", "session=secret"));
        if action.ends_with("events") {
            response.insert_header(EVENT_STREAM);
        }
        let declares_length = action.starts_with("short") || action.starts_with("stale");
        if declares_length {
            response.insert_header(TEN_BYTES);
        }
        let mut response = match body {
            Content::Stream(chunks) if action.starts_with("short") && status == StatusCode::OK => {
                response.body(SizedStream::new(10, chunks))
            }
            // `Compress` also replaces a body with one of unknown size, and leaves its header.
            Content::Stream(chunks) if declares_length => response.body(BodyStream::new(chunks)),
            Content::Full(bytes) => response.body(bytes),
            Content::Stream(chunks) => response.streaming(chunks),
            Content::Problem(problem) => {
                let mut response = problem.error_response();
                *response.status_mut() = status;
                response
            }
        };
        if let Some(verdict) = verdict {
            response.extensions_mut().insert(verdict);
        }
        response
    }

    let shop = Shop::new();
    let data = web::Data::new(shop.clone());
    let app = move || {
        let middleware = |at: usize| {
            let layer = layers[at.min(layers.len() - 1)].clone().for_actix();
            let layer = layer.extension(|request| Tenant::of(request.headers().get("authorization")?.as_bytes()));
            Condition::new(at < layers.len(), layer)
        };
        let route = web::resource("/{action}").wrap(middleware(0)).to(handler);
        let app = App::new().app_data(data.clone()).app_data(web::PayloadConfig::new(usize::MAX));
        app.service(web::scope("/shop").service(route)).wrap(middleware(1)).wrap_fn(|request, next| {
            let limit = if request.headers().contains_key("impatient") { PATIENCE } else { Duration::MAX };
            let response = tokio::time::timeout(limit, next.call(request));
            async { response.await.map_err(ErrorGatewayTimeout)? }
        })
    };
    let server = HttpServer::new(app).workers(2).disable_signals().bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", server.addrs()[0]);
    tokio::spawn(server.run());
    Service { url, shop, client: reqwest::Client::new() }
}
