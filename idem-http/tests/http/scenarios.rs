//! The 49 scenarios of [idempot-js](https://github.com/idempot-dev/idempot-js) (`tests/spec/idempotency.feature`,
//! August 2026), by what they ask for.

use axum::Router;
use axum::extract::State;
use axum::routing::any;
use idem::{Engine, Policy};
use reqwest::Method;

use crate::support::{Shop, engine, layer, redis, send, serve};

/// What was there before the request.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Before {
    Nothing,
    /// The same request.
    Done,
    /// The same key, with another body.
    Other,
    Running,
    NoStore,
}

use Before::{Done, NoStore, Nothing, Other, Running};

const KEY: Option<&str> = Some("abc123456789012345678");
const LONG: &str = match std::str::from_utf8(&[b'a'; 256]) {
    Ok(text) => text,
    Err(_) => "",
};

/// How many scenarios; what was before; the request's method, key and body; its status; whether a problem says
/// `retryable`, or `None` if it is a response.
type Row = (usize, Before, Method, Option<&'static str>, &'static str, u16, Option<bool>);

const KEPT: [Row; 12] = [
    (3, Nothing, Method::POST, None, "a", 400, Some(false)),
    (2, Nothing, Method::POST, Some(""), "a", 400, Some(false)),
    (2, Nothing, Method::POST, Some(LONG), "a", 400, Some(false)),
    (2, Nothing, Method::POST, Some("key,with,commas"), "a", 400, Some(false)),
    (6, Nothing, Method::POST, KEY, "a", 200, None),
    (5, Done, Method::POST, KEY, "a", 200, None),
    (4, Other, Method::POST, KEY, "a", 422, Some(false)),
    (3, Running, Method::POST, KEY, "slow", 409, Some(true)),
    (2, NoStore, Method::POST, KEY, "a", 503, Some(true)),
    (1, Done, Method::GET, KEY, "", 200, None),
    (1, Nothing, Method::POST, KEY, "", 200, None),
    (1, Done, Method::PATCH, KEY, "a", 200, None),
];

/// What idem does otherwise, and why.
const DECLINED: [(usize, &str); 4] = [
    (2, "a `PUT` or `DELETE` with a key runs again: its client has asked for it to run once"),
    (6, "a second key with an equal body is refused: to the IETF's draft they are two requests, and both run"),
    (7, "a problem has an `instance`: nothing could be looked up by it"),
    (2, "a problem shows the key: keys are secrets"),
];

#[test]
fn each_scenario_is_in_the_table() {
    let kept: usize = KEPT.iter().map(|row| row.0).sum();
    let declined: usize = DECLINED.iter().map(|row| row.0).sum();
    assert_eq!((kept, declined), (32, 17));
}

#[tokio::test]
async fn each_scenario_gets_its_expected_response() {
    for (_, before, method, key, body, status, retryable) in KEPT {
        let server = (before == NoStore).then(redis);
        let engine = server.as_ref().map_or_else(Engine::in_memory, |server| engine(server, Policy::new()));
        let handler = async |State(shop): State<Shop>, body: String| {
            let run = shop.run();
            if body == "slow" {
                std::future::pending::<()>().await;
            }
            run.to_string()
        };
        let service = serve(Router::new().route("/", any(handler).layer(layer(&engine).required()))).await;
        let ask = |body: &'static str| {
            let request = service.client.request(method.clone(), &service.url).bearer_auth("token-of-acme").body(body);
            send(if let Some(key) = key { request.header("idempotency-key", key) } else { request })
        };
        match before {
            Nothing => {}
            Done => assert_eq!(ask(body).await.status, 200),
            Other => assert_eq!(ask("other").await.status, 200),
            NoStore => server.as_ref().expect("a server").kill().expect("killed"),
            Running => {
                tokio::spawn(ask(body));
                service.shop.begun(1).await;
            }
        }
        let answer = ask(body).await;
        let what = format!("{method} {key:?} after {before:?}");
        assert_eq!(answer.status, status, "{what}");
        assert_eq!(answer.is_replay(), before == Done && [Method::POST, Method::PATCH].contains(&method), "{what}");
        if let Some(retryable) = retryable {
            answer.problem();
            assert_eq!(answer.json()["retryable"], retryable, "{what}");
        }
    }
}
