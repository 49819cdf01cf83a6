//! One suite for the tower layer and the actix-web middleware, over real sockets.

pub(crate) mod apps;
mod bypassed;
mod lengths;
mod methods;
mod policies;
mod problems;

use std::time::Duration;

use idem::admin::Expected;
use idem::call::Key;
use idem::http::IdempotencyLayer;
use idem::store::protocol::InspectReply;
use idem::{Engine, Identity, OnCrash, Policy};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::admission::verbatim;
use crate::support::{Answer, LONG, Service, engine, eventually, layer, redis, send};

const SLOW: &str = "1 true Ok(7)";

/// Runs `test` on each framework, with a new engine and the layers that `configure` returns.
#[expect(clippy::print_stdout, reason = "a failure should name its framework")]
async fn on_each(configure: impl Fn(IdempotencyLayer) -> Vec<IdempotencyLayer>, test: impl AsyncFn(Service, Engine)) {
    for is_actix in [false, true] {
        println!("actix-web: {is_actix}");
        let server = redis();
        let engine = engine(&server, Policy::new());
        let layers = configure(layer(&engine));
        test(if is_actix { apps::actix(layers) } else { apps::axum(layers).await }, engine).await;
    }
}

fn plain(layer: IdempotencyLayer) -> Vec<IdempotencyLayer> {
    vec![layer]
}

/// Starts a request whose client can disconnect at any point.
async fn open(service: &Service, action: &str, length: usize, body: &str) -> TcpStream {
    let mut socket = TcpStream::connect(service.url.trim_start_matches("http://")).await.expect("a connection");
    let request = format!(
        "POST /shop/{action} HTTP/1.1\r\nhost: shop\r\nauthorization: Bearer token-of-acme\r\nidempotency-key: k\r\n\
         content-length: {length}\r\n\r\n{body}"
    );
    socket.write_all(request.as_bytes()).await.expect("sent");
    socket
}

async fn ask(service: &Service, action: &str) -> Answer {
    send(service.post(&format!("/shop/{action}"), "k")).await
}

/// Retries until the original request is no longer in flight.
async fn settled(service: &Service, action: &str) -> Answer {
    eventually(async || ask(service, action).await.header("retry-after").is_none()).await;
    ask(service, action).await
}

#[tokio::test]
async fn a_response_is_replayed_to_the_same_client_and_request() {
    on_each(plain, async |service, _| {
        let echo = |body| service.post("/shop/echo", "k").header("content-type", "application/json").body(body);
        let first = send(echo(r#"{"a":1,"b":2}"#)).await;
        let replay = send(echo(r#"{"b":2, "a":1}"#)).await;
        assert_eq!((first.status, first.is_replay(), first.header("set-cookie")), (201, false, Some("session=secret")));
        assert_eq!((replay.status, replay.is_replay(), replay.header("set-cookie")), (201, true, None));
        assert_eq!(
            (&replay.body, replay.header("location"), replay.header("content-length")),
            (&first.body, Some("/1"), Some("13"))
        );
        send(echo("{}")).await.assert_problem(422, "mismatch");
        let anonymous = || service.client.post(format!("{}/shop/echo", service.url)).header("idempotency-key", "k");
        send(anonymous()).await.assert_problem(400, "invalid_key");
        assert_eq!(service.runs(), 1);
        assert!(!send(anonymous().bearer_auth("token-of-globex")).await.is_replay());
    })
    .await;
}

#[tokio::test]
async fn a_key_that_is_reused_with_nested_json_documents_is_a_mismatch() {
    on_each(plain, async |service, _| {
        let echo = |body: String| service.post("/shop/echo", "k").header("content-type", "application/json").body(body);
        assert_eq!(send(echo("{}".to_owned())).await.status, 201);
        send(echo(test_support::nested_json::text(60))).await.assert_problem(422, "mismatch");
        assert_eq!(service.runs(), 1);
    })
    .await;
}

#[tokio::test]
async fn the_frameworks_share_their_records() {
    let server = redis();
    let layers = || vec![layer(&engine(&server, Policy::new()))];
    let services = [apps::axum(layers()).await, apps::actix(layers())];
    for (key, first, second) in [("a", 0, 1), ("b", 1, 0)] {
        let request = |at: usize| services[at].post("/shop/echo?x=%7e", key).json(&json!({"cents": 5}));
        let original = send(request(first)).await;
        let replay = send(request(second)).await;
        assert_eq!((replay.is_replay(), replay.body), (true, original.body));
    }
}

#[tokio::test]
async fn verdicts_decide_what_a_duplicate_gets() {
    on_each(plain, async |service, _| {
        for (action, status, runs) in [("204", 204, 1), ("declined", 402, 1), ("400", 400, 2), ("503", 503, 2)] {
            let before = service.runs();
            for _ in 0..2 {
                assert_eq!(send(service.post(&format!("/shop/{action}"), action)).await.status, status);
            }
            assert_eq!(service.runs() - before, runs, "{action}");
        }
    })
    .await;
}

#[tokio::test]
async fn admission_is_the_same() {
    on_each(plain, async |service, _| {
        send(service.post("/shop/200", "a,b")).await.assert_problem(400, "invalid_key");
        let url = format!("{}/shop/echo", service.url);
        for request in [service.client.post(&url), service.client.get(&url).header("idempotency-key", "a,b")] {
            assert_eq!(send(request.body("passed")).await.text(), "passed");
        }
    })
    .await;
    on_each(
        |layer| vec![verbatim(layer)],
        async |service, _| {
            for _ in 0..2 {
                assert_eq!(send(service.post("/shop/200", "a,b")).await.text(), "1");
            }
        },
    )
    .await;
}

#[tokio::test]
async fn only_a_compared_body_is_limited() {
    on_each(
        |layer| vec![layer.max_request(9)],
        async |service, _| {
            send(service.post("/shop/echo", "k").body("0123456789")).await.assert_problem(413, "too_large");
        },
    )
    .await;
    on_each(
        |layer| vec![layer.compare_nothing()],
        async |service, _| {
            assert_eq!(send(service.post("/shop/200", "k").body(vec![0; 3 << 20])).await.text(), "1");
        },
    )
    .await;
}

#[tokio::test]
async fn a_duplicate_can_finish_sending_a_body_that_is_not_compared() {
    let server = redis();
    // actix-web decides for itself how long it lingers.
    let service = apps::axum(vec![layer(&engine(&server, Policy::new())).compare_nothing()]).await;
    ask(&service, "200").await;
    let body = vec![0; 32 << 20];
    let mut socket = open(&service, "200", body.len(), "").await;
    socket.write_all(&body).await.expect("the connection stays open");
    let mut status = [0; 12];
    socket.read_exact(&mut status).await.unwrap();
    assert_eq!((&status, service.runs()), (b"HTTP/1.1 200", 1));
}

#[tokio::test]
async fn of_concurrent_duplicates_one_runs() {
    on_each(plain, async |service, _| {
        let _first = open(&service, "slow", 0, "").await;
        service.shop.begun(1).await;
        for duplicate in futures_util::future::join_all((0..8).map(|_| ask(&service, "slow"))).await {
            duplicate.assert_problem(409, "conflict");
        }
    })
    .await;
}

#[tokio::test]
async fn a_handler_keeps_its_context_after_a_disconnect() {
    for resets in [false, true] {
        on_each(plain, async |service, _| {
            let socket = open(&service, "slow", 0, "").await;
            service.shop.begun(1).await;
            if resets {
                socket.set_zero_linger().unwrap();
            }
            drop(socket);
            ask(&service, "slow").await.assert_problem(409, "conflict");
            service.shop.gate.add_permits(1);
            assert_eq!(settled(&service, "slow").await.text(), SLOW);
        })
        .await;
    }
}

#[tokio::test]
async fn a_handler_outlives_an_outer_timeout_and_shutdown_waits_for_it() {
    on_each(plain, async |service, engine| {
        assert_eq!(send(service.post("/shop/slow", "k").header("impatient", "")).await.status, 504);
        service.shop.begun(1).await;
        service.shop.gate.add_permits(1);
        assert_eq!((engine.shutdown(LONG).await, service.shop.gate.available_permits()), (0, 0));
    })
    .await;
}

#[tokio::test]
async fn a_cancelled_handler_is_a_crash() {
    let policy = Policy::inherit().lease(Duration::from_secs(2)).on_crash(OnCrash::Refuse);
    on_each(
        |layer| vec![layer.policy(policy).cancel_on_disconnect()],
        async |service, _| {
            let socket = open(&service, "slow", 0, "").await;
            service.shop.begun(1).await;
            socket.set_zero_linger().unwrap();
            drop(socket);
            settled(&service, "slow").await.assert_problem(409, "unknown_outcome");
        },
    )
    .await;
}

#[tokio::test]
async fn a_broken_upload_runs_nothing() {
    on_each(plain, async |service, _| {
        let mut socket = open(&service, "echo", 10, "01234").await;
        socket.shutdown().await.unwrap();
        let _ = socket.read_to_end(&mut Vec::new()).await;
        assert_eq!((send(service.post("/shop/echo", "k").body("0123456789")).await.status, service.runs()), (201, 1));
    })
    .await;
}

#[tokio::test]
async fn a_stream_is_not_delayed_and_is_stored_after_a_disconnect() {
    on_each(plain, async |service, _| {
        let mut response = service.post("/shop/stream", "k").send().await.unwrap();
        assert_eq!(response.chunk().await.unwrap().unwrap(), "a");
        drop(response);
        service.shop.gate.add_permits(2);
        assert_eq!((settled(&service, "stream").await.text(), service.runs()), ("ab", 1));
        assert_eq!(send(service.post("/shop/stream", "other")).await.text(), "ab");
    })
    .await;
}

#[tokio::test]
async fn a_retried_event_stream_gets_every_event_if_any_layer_stores_those() {
    let stacks: [fn(IdempotencyLayer) -> Vec<IdempotencyLayer>; 6] = [
        |layer| vec![layer.store_event_streams()],
        |outer| vec![outer.clone().store_event_streams(), outer],
        |outer| vec![outer.clone().store_event_streams(), outer.policy(Policy::inherit())],
        |outer| vec![outer.clone().required(), outer.store_event_streams()],
        |outer| vec![outer.clone().policy(Policy::inherit()), outer.store_event_streams()],
        |outer| vec![outer.clone().policy(Policy::inherit()), outer.clone().store_event_streams(), outer],
    ];
    for layers in stacks {
        on_each(layers, async |service, _| {
            let mut response = service.post("/shop/events", "k").send().await.unwrap();
            assert_eq!(response.chunk().await.unwrap().unwrap(), "a");
            drop(response);
            ask(&service, "events").await.assert_problem(409, "conflict");
            service.shop.gate.add_permits(1);
            let replay = settled(&service, "events").await;
            assert_eq!((replay.text(), replay.header("content-type")), ("ab", Some("text/event-stream")));
            assert_eq!(service.runs(), 1);
        })
        .await;
    }
}

/// A single layer, an inner one that leaves the response to the outer one, and an inner one with its own record.
const STREAM_STACKS: [fn(IdempotencyLayer) -> Vec<IdempotencyLayer>; 3] =
    [plain, |outer| vec![outer.clone().required(), outer], |outer| vec![outer.clone().omit_headers(|_| false), outer]];

/// Starts an event stream, and lets it end with `StreamFailed` after its first event.
async fn cut_stream(service: &Service, disconnects: bool) {
    let mut response = service.post("/shop/cut-events", "k").send().await.expect("a response");
    assert_eq!(response.chunk().await.expect("an event").expect("an event"), "a");
    let connected = (!disconnects).then_some(response);
    service.shop.gate.add_permits(2);
    if let Some(response) = connected {
        response.bytes().await.expect_err("the stream fails");
    }
}

#[tokio::test]
async fn a_retry_runs_again_after_stream_failed() {
    for (stack, disconnects) in STREAM_STACKS.into_iter().flat_map(|stack| [(stack, false), (stack, true)]) {
        let layers = |layer: IdempotencyLayer| stack(layer.store_event_streams());
        on_each(layers, async |service, _| {
            cut_stream(&service, disconnects).await;
            let replay = settled(&service, "cut-events").await;
            assert_eq!((replay.text(), replay.is_replay(), service.runs()), ("ab", true, 2));
        })
        .await;
    }
}

#[tokio::test]
async fn stream_failed_blocks_the_key_under_at_most_once() {
    for (stack, disconnects) in STREAM_STACKS.into_iter().flat_map(|stack| [(stack, false), (stack, true)]) {
        let layers =
            |layer: IdempotencyLayer| stack(layer.store_event_streams().policy(Policy::inherit().at_most_once()));
        on_each(layers, async |service, _| {
            cut_stream(&service, disconnects).await;
            settled(&service, "cut-events").await.assert_problem(409, "unknown_outcome");
            assert_eq!(service.runs(), 1);
        })
        .await;
    }
}

#[tokio::test]
async fn a_process_without_the_option_replays_an_inner_layers_event_stream() {
    let server = redis();
    let outer = layer(&engine(&server, Policy::new()));
    let new = apps::axum(vec![outer.clone().store_event_streams(), outer.clone()]).await;
    let old = apps::axum(vec![outer]).await;
    for service in [&new, &old] {
        service.shop.gate.add_permits(1);
        assert_eq!(settled(service, "events").await.text(), "ab");
    }
    assert_eq!((new.runs(), old.runs()), (1, 0));
}

#[tokio::test]
async fn an_event_stream_is_not_stored_by_default() {
    on_each(plain, async |service, _| {
        service.shop.gate.add_permits(1);
        assert_eq!(ask(&service, "events").await.text(), "ab");
        ask(&service, "events").await.assert_problem(500, "result_not_kept");
    })
    .await;
}

#[tokio::test]
async fn the_policy_of_a_clone_on_a_route_applies() {
    on_each(
        |outer| vec![outer.clone().policy(Policy::inherit().discard_result()), outer],
        async |service, _| {
            service.shop.gate.add_permits(1);
            assert_eq!(ask(&service, "slow").await.text(), SLOW);
            ask(&service, "slow").await.assert_problem(409, "result_not_kept");
        },
    )
    .await;
}

#[tokio::test]
async fn a_handler_that_loses_its_lease_is_cancelled() {
    on_each(
        |layer| vec![layer.name("pay").policy(Policy::inherit().lease(Duration::from_secs(3)))],
        async |service, engine| {
            let (first, ()) = tokio::join!(ask(&service, "slow"), async {
                service.shop.begun(1).await;
                let identity = Identity::new("pay", Key::of("acme").ok().as_ref(), &Key::of("k").unwrap());
                let InspectReply::Known(record) = engine.inspect(&identity).await.unwrap() else { panic!("no record") };
                engine.amend(&identity, Expected::InFlight(record.fence)).forget().await.unwrap();
            });
            first.assert_problem(409, "lease_lost");
        },
    )
    .await;
}
