//! The manual's webhook on actix-web, whose work runs on a `TaskTracker`, and the forms that lose it or never stop.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_web::{App, HttpResponse, HttpServer, web};
use idem::{Engine, Error, ErrorKind, idempotent};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::support::{LONG, eventually};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Started,
    Greeted,
    Labelled,
    Failed(ErrorKind),
    /// The server has dropped a handler that had spawned its work, whether or not it had finished.
    HandlerDropped,
}

#[derive(Clone)]
struct Bot {
    engine: Engine,
    steps: Arc<Mutex<Vec<Step>>>,
    /// Each permit lets the oldest greeting finish.
    gate: Arc<Semaphore>,
}

impl Bot {
    fn record(&self, step: Step) {
        self.steps.lock().expect("no panic under it").push(step);
    }

    fn count(&self, step: Step) -> usize {
        self.steps.lock().expect("no panic under it").iter().filter(|other| **other == step).count()
    }

    #[idempotent(name = "tracker.greet", engine = self.engine, key = event)]
    async fn greet(&self, event: usize) -> Result<(), Error> {
        self.record(Step::Started);
        self.gate.acquire().await.expect("the gate is never closed").forget();
        self.record(Step::Greeted);
        Ok(())
    }

    #[idempotent(name = "tracker.label", engine = self.engine, key = event)]
    async fn label(&self, event: usize) -> Result<(), Error> {
        self.record(Step::Labelled);
        Ok(())
    }

    async fn process(&self, event: usize) -> Result<(), Error> {
        self.greet(event).await?;
        self.label(event).await
    }

    async fn is_engine_closed(&self) -> bool {
        let probe = self.engine.operation("tracker.probe").key(&0).run(async |_| Ok::<_, Error>(()));
        probe.await.is_err_and(|error| error.kind() == ErrorKind::ShutDown)
    }
}

struct HandlerGuard(web::Data<Bot>);

impl Drop for HandlerGuard {
    fn drop(&mut self) {
        self.0.record(Step::HandlerDropped);
    }
}

async fn webhook(tasks: web::Data<TaskTracker>, bot: web::Data<Bot>, event: web::Path<usize>) -> HttpResponse {
    if tasks.is_closed() {
        return HttpResponse::ServiceUnavailable().force_close().finish();
    }
    always_spawn(tasks, bot, event).await
}

async fn always_spawn(tasks: web::Data<TaskTracker>, bot: web::Data<Bot>, event: web::Path<usize>) -> HttpResponse {
    let _guard = HandlerGuard(bot.clone());
    let task = tasks.spawn(async move {
        let result = bot.process(*event).await;
        result.inspect_err(|error| bot.record(Step::Failed(error.kind())))
    });
    match task.await {
        Ok(Ok(())) => HttpResponse::Ok().finish(),
        _ => HttpResponse::InternalServerError().finish(),
    }
}

async fn shut_down(tasks: TaskTracker, engine: &Engine) {
    tasks.close();
    tasks.wait().await;
    engine.shutdown(Duration::from_secs(20)).await;
}

#[derive(Clone, Copy)]
enum FirstToStop {
    /// The manual's order.
    Tracker,
    /// The order for axum.
    Server,
    /// The order for a service without a tracker.
    Engine,
}

/// Returns when the process would exit. `signal` stands in for `idem::shutdown_signal`.
async fn serve(
    listener: TcpListener,
    tasks: TaskTracker,
    bot: Bot,
    first: FirstToStop,
    signal: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let engine = bot.engine.clone();
    let shared_tasks = web::Data::new(tasks.clone());
    let bot = web::Data::new(bot);
    let app = move || {
        App::new()
            .app_data(shared_tasks.clone())
            .app_data(bot.clone())
            .route("/webhook/{event}", web::post().to(webhook))
            .route("/always-spawn/{event}", web::post().to(always_spawn))
    };
    let server = HttpServer::new(app).workers(2).listen(listener)?;
    match first {
        FirstToStop::Tracker => {
            let server = server.shutdown_signal(async move {
                signal.await;
                shut_down(tasks, &engine).await;
            });
            server.run().await
        }
        FirstToStop::Server => {
            let result = server.shutdown_signal(signal).run().await;
            shut_down(tasks, &engine).await;
            result
        }
        FirstToStop::Engine => {
            let server = server.shutdown_signal(async move {
                signal.await;
                engine.shutdown(Duration::from_secs(20)).await;
            });
            server.run().await
        }
    }
}

struct Service {
    bot: Bot,
    tasks: TaskTracker,
    address: SocketAddr,
    signal: CancellationToken,
    process: JoinHandle<io::Result<()>>,
}

impl Service {
    fn start(first: FirstToStop) -> Self {
        let bot = Bot { engine: Engine::in_memory(), steps: Arc::default(), gate: Arc::new(Semaphore::new(0)) };
        let tasks = TaskTracker::new();
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("its address");
        let signal = CancellationToken::new();
        let process = serve(listener, tasks.clone(), bot.clone(), first, signal.clone().cancelled_owned());
        Self { bot, tasks, address, signal, process: tokio::task::spawn_local(process) }
    }

    /// Sends an event, and resets the connection once its work has started.
    async fn send_and_reset(&self, route: &str, event: usize) {
        let started = self.bot.count(Step::Started);
        let dropped = self.bot.count(Step::HandlerDropped);
        let request = format!("POST /{route}/{event} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n");
        let mut sender = TcpStream::connect(self.address).await.expect("a connection");
        sender.write_all(request.as_bytes()).await.expect("the server is reading");
        eventually(async || self.bot.count(Step::Started) > started).await;
        sender.set_zero_linger().expect("an open socket");
        drop(sender);
        eventually(async || self.bot.count(Step::HandlerDropped) > dropped).await;
    }

    async fn close_tracker(&self) {
        self.signal.cancel();
        eventually(async || self.tasks.is_closed()).await;
    }

    /// Waits until the process would exit, and returns how many events were greeted and labelled by then.
    async fn exit(&mut self) -> [usize; 2] {
        let process = timeout(LONG, &mut self.process).await.expect("the server stops");
        process.expect("no panic").expect("no I/O error");
        [Step::Greeted, Step::Labelled].map(|step| self.bot.count(step))
    }
}

fn run(test: impl Future<Output = ()>) {
    actix_web::rt::System::new().block_on(test);
}

#[test]
fn the_manual_quotes_the_listings() {
    let unindent = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let manual = include_str!("../../../docs/production.md");
    for start in ["async fn shut_down", "let server = server.shutdown_signal", "if tasks.is_closed()"] {
        let rest = &manual[manual.find(start).expect(start)..];
        let (listing, _) = rest.split_once("```").unwrap();
        assert!(unindent(include_str!("actix_tracker.rs")).contains(&unindent(listing)), "{listing}");
    }
}

#[test]
fn the_work_survives_a_reset_and_a_shutdown() {
    run(async {
        let mut service = Service::start(FirstToStop::Tracker);
        service.send_and_reset("webhook", 1).await;
        service.close_tracker().await;
        service.bot.gate.add_permits(1);
        assert_eq!(service.exit().await, [1, 1]);
    });
}

#[test]
fn the_work_is_lost_if_the_server_stops_first() {
    run(async {
        let mut service = Service::start(FirstToStop::Server);
        service.send_and_reset("webhook", 1).await;
        service.close_tracker().await;
        // The work is still at the gate, so only dropping it can empty the tracker.
        assert_eq!(service.exit().await, [0, 0]);
    });
}

#[test]
fn the_second_call_fails_if_the_engine_shuts_down_first() {
    run(async {
        let mut service = Service::start(FirstToStop::Engine);
        service.send_and_reset("webhook", 1).await;
        service.signal.cancel();
        eventually(async || service.bot.is_engine_closed().await).await;
        service.bot.gate.add_permits(1);
        assert_eq!(service.exit().await, [1, 0]);
        assert_eq!(service.bot.count(Step::Failed(ErrorKind::ShutDown)), 1);
    });
}

#[test]
fn the_server_stops_under_steady_traffic() {
    run(async {
        let mut service = Service::start(FirstToStop::Tracker);
        service.send_and_reset("webhook", 0).await;
        service.close_tracker().await;
        let address = service.address;
        let client = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0).timeout(LONG).build().unwrap();
        let send = async |event: usize| client.post(format!("http://{address}/webhook/{event}")).send().await;
        let refusal = send(1).await.unwrap();
        assert_eq!(refusal.status(), 503);
        // Older versions of actix-web would otherwise wait 30 seconds for a busy keep-alive connection.
        assert_eq!(refusal.headers()["connection"], "close");

        service.bot.gate.add_permits(1);
        let traffic = async {
            for event in 2.. {
                let Ok(response) = send(event).await else { break };
                assert_eq!(response.status(), 503);
            }
        };
        let (work, ()) = tokio::join!(service.exit(), traffic);
        assert_eq!(work, [1, 1]);
    });
}

#[test]
fn without_the_503_the_server_runs_for_as_long_as_events_overlap() {
    const EVENTS: usize = 20;
    run(async {
        let mut service = Service::start(FirstToStop::Tracker);
        service.send_and_reset("always-spawn", 0).await;
        service.close_tracker().await;
        // Each event arrives before the previous one has finished.
        for event in 1..EVENTS {
            service.send_and_reset("always-spawn", event).await;
            service.bot.gate.add_permits(1);
            eventually(async || service.bot.count(Step::Labelled) == event).await;
        }
        assert!(!service.process.is_finished());

        service.bot.gate.add_permits(1);
        assert_eq!(service.exit().await, [EVENTS, EVENTS]);
    });
}
