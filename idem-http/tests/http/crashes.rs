//! Clients that hang up, servers that die, and leases that are lost.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use axum::routing::post;
use axum::{Extension, Router};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use idem::http::{Body, IdempotencyLayer};
use idem::{Attempt, Engine, Policy};
use test_support::{Proxy, Reply};
use tower::{Layer as _, ServiceExt as _};

use crate::clients::send_until_done;
use crate::requests::curl;
use crate::support::{engine, eventually, on_both, protected, redis, send, serve};

#[tokio::test]
async fn a_handler_outlives_a_client_that_disconnects() {
    on_both(async |engine| {
        let service = protected(&engine).await;
        let url = format!("{}/slow", service.url);
        let gone = curl(&["--max-time", "0.5", "-d", "a", &url]).await;
        assert_eq!((gone.status.code(), service.runs()), (Some(28), 1), "curl gave up");
        let early = curl(&["-i", "-d", "a", &url]).await;
        assert!(String::from_utf8_lossy(&early.stdout).starts_with("HTTP/1.1 409"), "{early:?}");
        service.shop.gate.add_permits(1);
        let is_replay = |output: Output| String::from_utf8_lossy(&output.stdout).contains("idempotent-replayed: true");
        eventually(async || is_replay(curl(&["-i", "-d", "a", &url]).await)).await;
        assert_eq!(service.runs(), 1);
    })
    .await;
}

#[tokio::test]
async fn a_handler_outlives_a_reset_stream() {
    let service = protected(&Engine::in_memory()).await;
    let client = reqwest::Client::builder().http2_prior_knowledge().build().expect("a client");
    let ask = || {
        let request = client.post(format!("{}/slow", service.url)).bearer_auth("token-of-acme");
        request.header("idempotency-key", "k")
    };
    tokio::select! {
        _ = ask().send() => panic!("the gate is closed"),
        () = service.shop.begun(1) => {}
    }
    service.shop.gate.add_permits(1);
    eventually(async || send(ask()).await.is_replay()).await;
    assert_eq!(service.runs(), 1);
}

const CHILD_URL: &str = "IDEM_HTTP_TEST_CHILD_URL";
const LEASE: Duration = Duration::from_secs(1);

/// A service that hangs in a process of its own, until that is killed.
#[tokio::test]
async fn child_that_hangs() {
    let Ok(url) = std::env::var(CHILD_URL) else { return };
    let store = idem::RedisStore::from_url(&url).expect("a URL");
    let engine = Engine::builder(store).policy(Policy::new().lease(LEASE)).build().expect("valid");
    let hangs = async || {
        println!("\nbegun");
        std::future::pending::<()>().await;
    };
    let service =
        serve(Router::new().route("/", post(hangs).layer(IdempotencyLayer::shared(&engine).name("http")))).await;
    println!("\nserves {}", service.url);
    std::future::pending::<()>().await;
}

/// The client's recipe gets through it: the broken connection, the conflicts until the lease is over, and then the
/// response.
#[tokio::test]
async fn after_a_kill_the_next_try_takes_over() {
    let server = redis();
    let mut child = Command::new(std::env::current_exe().expect("a test knows its path"))
        .args(["--exact", "crashes::child_that_hangs", "--nocapture"])
        .env(CHILD_URL, server.url())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a child");
    let mut lines = BufReader::new(child.stdout.take().expect("its output")).lines().map_while(Result::ok);
    let url = lines.find_map(|line| Some(line.strip_prefix("serves ")?.to_owned())).expect("it serves");
    let port = url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let proxy = Proxy::start(port).expect("a proxy");
    let client = reqwest::Client::new();
    let request = client.post(format!("http://127.0.0.1:{}", proxy.port())).body("a");
    let sent = tokio::spawn(send_until_done(request));

    let begun = tokio::task::spawn_blocking(move || lines.any(|line| line == "begun"));
    assert!(begun.await.expect("no panic"));
    child.kill().expect("killed");
    child.wait().expect("it ended");
    let runs = async |Extension(attempt): Extension<Attempt>| format!("takeover: {}", attempt.is_takeover());
    let layer = IdempotencyLayer::shared(&engine(&server, Policy::new().lease(LEASE))).name("http");
    let next = serve(Router::new().route("/", post(runs).layer(layer))).await;
    proxy.retarget(next.url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port"));
    let (status, body) = sent.await.expect("no panic");
    assert_eq!((status.as_u16(), &body[..]), (200, &b"takeover: true"[..]));
}

#[tokio::test]
async fn a_request_that_lost_its_lease_gets_409_lease_lost() {
    let server = redis();
    let service = protected(&engine(&server, Policy::new())).await;
    let first = send(service.post("/slow", "k"));
    let usurps = async {
        service.shop.begun(1).await;
        // The server lost the record, and another request claims the key.
        assert_eq!(server.command(&["DEL", "idem:{http:acme:k}"]).expect("DEL"), Reply::Int(1));
        let second = service.post("/slow", "k").send();
        tokio::join!(second, async {
            service.shop.begun(2).await;
            service.shop.gate.add_permits(2);
        })
        .0
        .expect("a response")
    };
    let (first, second) = tokio::join!(first, usurps);
    first.assert_problem(409, "lease_lost");
    assert_eq!((first.header("retry-after"), second.text().await.expect("text").as_str()), (Some("1"), "2"));
    assert_eq!(send(service.post("/slow", "k")).await.text(), "2");
}

/// With tower alone: a service may end with an error of its own. It may have done something.
#[tokio::test]
async fn a_service_that_fails_may_run_again() {
    on_both(async |engine| {
        let mut runs = 0;
        let mut ask = async |text: &'static str| {
            runs += 1;
            let run = runs;
            let service = tower::service_fn(move |request: Request<Body>| async move {
                let body = request.into_body().collect().await.expect("a body").to_bytes();
                if run == 1 { Err("no connection to the bank") } else { Ok(Response::new(Full::new(body))) }
            });
            let layer = IdempotencyLayer::shared(&engine).name("echo");
            let request = Request::post("/").header("idempotency-key", "a key of 16 characters");
            let request = request.body(Full::new(Bytes::from(text))).expect("a request");
            layer.layer(service).oneshot(request).await
        };
        assert_eq!(ask("a").await.expect_err("the service's own"), "no connection to the bank");
        assert_eq!(ask("b").await.expect("a problem").status(), 422);
        assert_eq!(ask("a").await.expect("it runs").status(), 200);
    })
    .await;
}
