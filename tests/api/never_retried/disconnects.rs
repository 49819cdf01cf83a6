//! The manual's webhook, whose sender disconnects during the call, beside the forms that lose its other work.

use std::cell::RefCell;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::routing::{MethodRouter, post};
use axum::{Extension, Json, Router};
use idem::{Engine, idempotent};
use idem_core::macros::RuntimeEngine;
use serde::Deserialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

thread_local! {
    static EVENTS: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

fn record(event: &'static str) {
    EVENTS.with_borrow_mut(|events| events.push(event));
}

fn count(event: &str) -> usize {
    EVENTS.with_borrow(|events| events.iter().filter(|other| **other == event).count())
}

async fn until(event: &str) {
    let happened = async {
        while count(event) == 0 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(20), happened).await.expect(event);
}

#[derive(Clone)]
struct User {
    id: u64,
}

#[derive(Deserialize)]
struct Event {
    id: u64,
}

const BROKEN: u64 = 13;

/// `detach` is redundant in the manual's form, and is all that the other forms have.
#[idempotent(name = "issues.greet", scope = user_id, key = event, detach)]
async fn greet(user_id: u64, event: u64) -> anyhow::Result<()> {
    anyhow::ensure!(event != BROKEN, "the mail server is down");
    record("started");
    until("released").await;
    record("greeted");
    Ok(())
}

#[idempotent(name = "issues.label", scope = user_id, key = event)]
async fn label(user_id: u64, event: u64) -> anyhow::Result<()> {
    record("labelled");
    Ok(())
}

async fn process(user_id: u64, event: Event) -> anyhow::Result<()> {
    greet(user_id, event.id).await?;
    label(user_id, event.id).await?;
    record("unannotated");
    Ok(())
}

async fn webhook(
    State(tasks): State<TaskTracker>,
    Extension(user): Extension<User>, // from your authentication
    Json(event): Json<Event>,
) -> StatusCode {
    let task = tasks.spawn(async move {
        let result = process(user.id, event).await; // your calls and other work
        result.inspect_err(|error| tracing::error!("a webhook failed: {error:#}"))
    });
    match task.await {
        Ok(Ok(())) => StatusCode::OK,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

async fn shut_down(tasks: TaskTracker, engine: &Engine) {
    tasks.close();
    tasks.wait().await;
    engine.shutdown(Duration::from_secs(20)).await;
}

async fn only_detached(Extension(user): Extension<User>, Json(event): Json<Event>) {
    let _ = process(user.id, event).await;
}

async fn untracked(Extension(user): Extension<User>, Json(event): Json<Event>) {
    let _ = tokio::spawn(process(user.id, event)).await;
}

/// Records when the server has dropped a handler, whether or not it had finished.
async fn watch(request: Request, next: Next) -> axum::response::Response {
    struct Guard;
    impl Drop for Guard {
        fn drop(&mut self) {
            record("dropped");
        }
    }
    let _guard = Guard;
    next.run(request).await
}

struct Service {
    engine: Engine,
    tasks: TaskTracker,
    port: u16,
    signal: CancellationToken,
    server: JoinHandle<std::io::Result<()>>,
    _registration: RuntimeEngine,
}

impl Service {
    async fn start(handler: MethodRouter<TaskTracker>) -> Self {
        EVENTS.take();
        let engine = Engine::in_memory();
        let tasks = TaskTracker::new();
        let app = Router::new().route("/", handler).layer(Extension(User { id: 7 })).layer(from_fn(watch));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let signal = CancellationToken::new();
        let server = axum::serve(listener, app.with_state(tasks.clone()));
        let server = tokio::spawn(server.with_graceful_shutdown(signal.clone().cancelled_owned()).into_future());
        let registration = RuntimeEngine::new(&Handle::current(), engine.clone());
        Self { engine, tasks, port, signal, server, _registration: registration }
    }

    async fn send(&self, event: u64) -> TcpStream {
        let body = format!(r#"{{"id":{event}}}"#);
        let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
        let request = format!("POST / HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n\r\n{body}");
        let mut sender = TcpStream::connect(("127.0.0.1", self.port)).await.expect("a connection");
        sender.write_all(request.as_bytes()).await.expect("the server is reading");
        sender
    }

    async fn status(&self, event: u64) -> String {
        let mut start = *b"HTTP/1.1 000";
        self.send(event).await.read_exact(&mut start).await.expect("a response");
        String::from_utf8_lossy(&start[9..]).into_owned()
    }

    async fn disconnect_during_the_call(&self) {
        let sender = self.send(1).await;
        until("started").await;
        drop(sender);
        until("dropped").await;
    }

    /// Shuts down while the call is still running. Returns the work that was done when the process would exit.
    async fn stop(self) -> [usize; 3] {
        self.signal.cancel();
        self.server.await.expect("no panic").expect("no I/O error");
        tokio::join!(biased; shut_down(self.tasks, &self.engine), async { record("released") });
        work()
    }
}

fn work() -> [usize; 3] {
    ["greeted", "labelled", "unannotated"].map(count)
}

#[test]
fn the_manual_quotes_the_listings() {
    for (page, start) in [
        (include_str!("../../../docs/webhooks.md"), "async fn webhook("),
        (include_str!("../../../docs/production.md"), "async fn shut_down("),
    ] {
        let rest = &page[page.find(start).expect(start)..];
        let (listing, _) = rest.split_once("```").unwrap();
        assert!(include_str!("disconnects.rs").contains(listing), "{listing}");
    }
}

#[tokio::test]
async fn the_other_work_survives_a_disconnect_only_in_a_task() {
    for (handler, expected) in [(post(webhook), [1, 1, 1]), (post(only_detached), [1, 0, 0])] {
        let service = Service::start(handler).await;
        service.disconnect_during_the_call().await;
        record("released");
        until("greeted").await;
        assert_eq!(service.stop().await, expected);
    }
}

#[tokio::test]
async fn the_other_work_survives_a_shutdown_after_a_disconnect_only_on_the_tracker() {
    for (handler, expected) in [(post(webhook), [1, 1, 1]), (post(untracked), [1, 0, 0])] {
        let service = Service::start(handler).await;
        service.disconnect_during_the_call().await;
        assert_eq!(service.stop().await, expected);
    }
}

#[tokio::test]
async fn a_sender_that_waits_gets_the_outcome_and_a_duplicate_repeats_only_unannotated_work() {
    let service = Service::start(post(webhook)).await;
    record("released");
    assert_eq!(service.status(BROKEN).await, "500");
    for _ in 0..2 {
        assert_eq!(service.status(1).await, "200");
    }
    assert_eq!(work(), [1, 1, 2]);
}
