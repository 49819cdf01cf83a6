//! Nobody is told a key, a scope or a payload.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use idem::http::{IdempotencyLayer, Problem};
use idem::{Engine, ErrorKind, OnOutage, Policy, idempotent};
use metrics_util::debugging::DebuggingRecorder;
use test_support::RedisServer;
use tracing_subscriber::filter::LevelFilter;

use crate::direct::{app, call, post, shared, typed};
use crate::support::{engine, protected, redis, send};

/// What was logged.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no panic under it").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn no_log_line_and_no_problem_shows_a_key_a_scope_or_a_payload() {
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_max_level(LevelFilter::TRACE).with_writer(move || writer.clone());
    let _logging = tracing::subscriber::set_default(subscriber.finish());
    let service = protected(&Engine::in_memory()).await;
    let ask = |path: &str, key: &str, body: &'static str| {
        let request = service.client.post(format!("{}{path}", service.url)).header("idempotency-key", key);
        send(request.bearer_auth("token-of-canary-tenant").body(body))
    };
    let mut problems = Vec::new();
    for (path, key, body) in [
        ("/unsure", "canary-key", "canary-payload"),
        ("/unsure", "canary-key", "canary-payload"),
        ("/unsure", "canary-key", "canary-other"),
        ("/echo", "canary-echo", "canary-payload"),
        ("/echo", "canary-echo", "canary-other"),
        ("/echo", "canary,key", "canary-payload"),
    ] {
        let answer = ask(path, key, body).await;
        if answer.header("content-type") == Some("application/problem+json") {
            problems.push(answer.text().to_owned());
        }
    }
    assert_eq!(problems.len(), 4, "{problems:?}");
    let logged = String::from_utf8(log.0.lock().expect("no panic under it").clone()).expect("text");
    let logged: Vec<_> = logged.lines().filter(|line| line.contains("idem")).collect();
    assert!(logged.iter().any(|line| line.contains(r#"operation="http""#)), "{logged:?}");
    for told in logged.into_iter().chain(problems.iter().map(String::as_str)) {
        assert!(!told.contains("canary"), "{told}");
    }
}

/// Returns what is logged while `test` runs.
pub(crate) async fn logged(test: impl Future<Output = ()>) -> String {
    let log = Log::default();
    let writer = log.clone();
    // With a single subscriber, tracing caches the interest of whichever thread reaches a callsite first.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(move || writer.clone()).finish());
    test.await;
    String::from_utf8(log.0.lock().expect("no panic under it").clone()).expect("text")
}

#[tokio::test]
async fn a_rejected_header_logs_no_warning_but_a_mismatch_does() {
    let app = axum::Router::new().route("/pay", axum::routing::post(async || "done").layer(shared().name("pay")));
    let rejected = logged(async {
        let request = http::Request::post("/pay").header("idempotency-key", "short");
        assert_eq!(call(&app, request, "").await.status, 400);
    });
    assert_eq!(rejected.await, "");
    let mismatched = logged(async {
        assert_eq!(call(&app, post("/pay"), "1").await.status, 200);
        assert_eq!(call(&app, post("/pay"), "2").await.status, 422);
    });
    let mismatched = mismatched.await;
    assert!(mismatched.contains("WARN") && mismatched.contains("different arguments"), "{mismatched}");
}

#[test]
fn a_missing_scope_on_actix_web_points_to_extension() {
    use actix_web::test::{TestRequest, call_service, init_service};

    let layer =
        IdempotencyLayer::new(&Engine::in_memory(), |request| request.extensions.get::<u8>().copied()).name("http");
    let logged = actix_web::rt::System::new().block_on(logged(async {
        let app = init_service(actix_web::App::new().wrap(layer.for_actix())).await;
        let request = TestRequest::post().insert_header(("idempotency-key", "k"));
        assert_eq!(call_service(&app, request.to_request()).await.status().as_u16(), 400);
    }));
    assert!(logged.contains("`extension`"), "{logged}");
}

#[tokio::test]
async fn an_overridden_option_is_logged_once() {
    let outer = shared();
    let inner = outer.clone().policy(Policy::inherit().on_outage(OnOutage::RunUnprotected));
    let failing = app(|_| http::StatusCode::BAD_GATEWAY);
    let nested = failing.clone().layer(inner).layer(outer);
    let named = failing.layer(shared().name("api"));
    let logged = logged(async {
        for app in [&nested, &nested, &named] {
            assert_eq!(call(app, post("/"), "").await.status, 502);
        }
    });
    let logged = logged.await;
    assert_eq!(logged.matches("RunUnprotected").count(), 1, "{logged}");
}

const DISCARD: Policy = Policy::inherit().discard_result();

/// Returns the keys and values of all records.
fn dump(server: &RedisServer) -> String {
    let script = "local all = '' for _, key in ipairs(redis.call('KEYS', '*')) do all = all .. key .. redis.call('GET', key) end return all";
    server.command(&["EVAL", script, "0"]).expect("a reply").text().expect("text")
}

#[tokio::test]
async fn a_discarded_response_is_deduplicated_but_not_stored() {
    let server = redis();
    let named = |name| IdempotencyLayer::shared(&engine(&server, Policy::new())).name(name);
    let tokens = || app(|run| ([("x-token", "mark-header")], format!("mark-{run}")));
    let outer = named("nested");
    for app in
        [tokens().layer(named("alone").policy(DISCARD)), tokens().layer(outer.clone().policy(DISCARD)).layer(outer)]
    {
        assert_eq!(call(&app, post("/"), "").await.text(), "mark-1");
        let duplicate = call(&app, post("/"), "").await;
        duplicate.assert_problem(409, "result_not_kept");
        assert_eq!(duplicate.json()["retryable"], false);
    }
    let grpc = tokens().layer(named("grpc").policy(DISCARD));
    call(&grpc, typed("application/grpc"), "").await;
    assert_eq!(call(&grpc, typed("application/grpc"), "").await.header("grpc-status"), Some("9"));
    let dump = dump(&server);
    assert!(dump.contains("nested") && !dump.contains("mark"), "{dump}");
}

#[idempotent(name = "tokens.issue", key = request, policy = DISCARD, engine = engine, skip(engine))]
async fn issue(engine: &Engine, request: &str) -> Result<String, idem::Error> {
    Ok("mark-token".to_owned())
}

#[tokio::test]
async fn a_discarded_result_is_deduplicated_without_an_alert() {
    let server = redis();
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engine = engine(&server, Policy::new());
    assert_eq!(issue(&engine, "k").await.unwrap(), "mark-token");
    let duplicate = issue(&engine, "k").await.unwrap_err();
    assert_eq!((duplicate.kind(), Problem::from(&duplicate).status().as_u16()), (ErrorKind::ResultNotKept, 409));
    let dump = dump(&server);
    assert!(dump.contains("tokens.issue") && !dump.contains("mark"), "{dump}");

    let metrics = recorder.snapshotter().snapshot().into_vec();
    let counted = metrics.iter().filter(|(.., value)| *value == metrics_util::debugging::DebugValue::Counter(1));
    let labels = counted.flat_map(|(key, ..)| key.key().labels()).filter(|label| label.key() == "outcome");
    let mut outcomes: Vec<_> = labels.map(metrics::Label::value).collect();
    outcomes.sort_unstable();
    assert_eq!(outcomes, ["executed", "replayed"]);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_too_large_logs_the_option_once_a_minute() {
    let app = app(|_| "done").layer(shared().name("uploads"));
    let log = logged(async {
        for seconds in [0, 1, 60] {
            tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
            assert_eq!(call(&app, post("/"), vec![0_u8; 3 << 20]).await.status, 413);
        }
    })
    .await;
    assert_eq!(log.matches("`max_request`").count(), 2, "{log}");
}

#[tokio::test]
async fn an_unstored_event_stream_logs_the_option_once_if_that_would_store_it() {
    for (layer, status, warnings) in [
        (shared(), http::StatusCode::OK, 1),
        (shared(), http::StatusCode::BAD_GATEWAY, 0),
        (shared().store_event_streams(), http::StatusCode::OK, 0),
        (shared().policy(Policy::inherit().discard_result()), http::StatusCode::OK, 0),
    ] {
        let app = app(move |_| (status, [("content-type", "text/event-stream")], "data: a\n\n")).layer(layer);
        let log = logged(async {
            for key in ["the-first-long-key", "the-second-long-key"] {
                let request = http::Request::post("/").header("idempotency-key", key);
                assert_eq!(call(&app, request, "").await.status, status.as_u16());
            }
        })
        .await;
        assert_eq!(log.matches("`store_event_streams`").count(), warnings, "{log}");
    }
}
