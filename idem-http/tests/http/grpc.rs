//! tonic's own health service behind the layer, and the layer's options on gRPC.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use axum::Router;
use http::{HeaderName, HeaderValue};
use idem::Engine;
use idem::ErrorKind;
use idem::http::{Admission, IdempotencyLayer, Problem, Verdict};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Request, Response, Status};
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_prost::ProstCodec;

use crate::grpc_status::connect;

#[tokio::test]
async fn a_unary_call_is_replayed_with_its_status() {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status("shop", ServingStatus::Serving).await;
    reporter.set_service_status("bank", ServingStatus::Serving).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let layer = IdempotencyLayer::shared(&Engine::in_memory()).name("health");
    let server = Server::builder().layer(layer).add_service(health);
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
    let channel =
        Endpoint::from_shared(format!("http://{address}")).expect("a URL").connect().await.expect("connected");
    let client = HealthClient::new(channel);
    let check = async |service: &str, key: Option<&'static str>| {
        let mut request = Request::new(HealthCheckRequest { service: service.to_owned() });
        if let Some(key) = key {
            request.metadata_mut().insert("idempotency-key", key.parse().expect("a value"));
        }
        let response = client.clone().check(request).await?;
        let is_replay = response.metadata().contains_key("idempotent-replayed");
        Ok::<_, Status>((response.into_inner().status, is_replay))
    };

    let key = Some("8e03978e-40d5-43e8-bc93-6894a57f9324");
    assert_eq!(check("shop", key).await.expect("serving"), (1, false));
    reporter.set_service_status("shop", ServingStatus::NotServing).await;
    assert_eq!(check("shop", key).await.expect("as it was"), (1, true));
    assert_eq!(check("shop", None).await.expect("as it is"), (2, false));
    assert_eq!(check("bank", key).await.expect_err("another message").code(), Code::InvalidArgument);
    // An error is not kept.
    let key = Some("clkyoesmbgybucifusbbtdsbohtyuuwz");
    assert_eq!(check("new", key).await.expect_err("unknown").code(), Code::NotFound);
    reporter.set_service_status("new", ServingStatus::Serving).await;
    assert_eq!(check("new", key).await.expect("serving"), (1, false));
}

#[test]
fn a_problem_becomes_a_status() {
    let status = |kind: ErrorKind| Status::from(Problem::from(kind)).code();
    assert_eq!(status(ErrorKind::InFlight), Code::Aborted);
    assert_eq!(status(ErrorKind::UnknownOutcome), Code::FailedPrecondition);
    assert_eq!(status(ErrorKind::ShutDown), Code::Unavailable);
}

const SOURCE: &str = "x-idempotency-cache-result";
const PROTECTED: [&str; 3] = ["/users/Register", "/users/Fail", "/users/Hang"];

/// Protects only some methods, stores errors too, and has its own replay header and statuses.
fn customized(engine: &Engine) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, |request| Some(request.uri.path().to_owned()))
        .name("grpc")
        .admit(|request, _| match request.headers.get("idempotency-key") {
            Some(_) if !PROTECTED.contains(&request.uri.path()) => Admission::pass(),
            Some(key) if (8..=64).contains(&key.len()) => Admission::key(key),
            Some(_) => Admission::refuse(Status::invalid_argument("wrong key length").into_http::<String>()),
            None => Admission::pass(),
        })
        .compare_nothing()
        .verdict(|_| Verdict::Keep)
        .replay_header(HeaderName::from_static(SOURCE), HeaderValue::from_static("cache"))
        .render_errors(|problem, _| match problem.code() {
            "conflict" => Status::already_exists("in progress").into_http::<String>(),
            _ => Status::from(problem).into_http(),
        })
}

/// Returns a client, and a signal that `Hang` has started.
async fn start() -> (Channel, Arc<Notify>) {
    let runs = Arc::new(AtomicU32::new(1));
    let hanging = Arc::new(Notify::new());
    let started = Arc::clone(&hanging);
    let users = Router::new().fallback(move |request: axum::extract::Request| async move {
        let path = request.uri().path().to_owned();
        let run = runs.fetch_add(1, SeqCst).to_string();
        if path.ends_with("Hang") {
            started.notify_one();
            std::future::pending::<()>().await;
        }
        let reply = if path.ends_with("Fail") { Err(Status::unauthenticated(run)) } else { Ok(run) };
        let method = tower::service_fn(|_: Request<()>| std::future::ready(reply.clone().map(Response::new)));
        ([(SOURCE, "original")], tonic::server::Grpc::new(ProstCodec::default()).unary(method, request).await)
    });
    (connect(users, customized(&Engine::in_memory())).await, hanging)
}

/// Returns the code, the message and the source of a reply.
async fn rpc(channel: &Channel, method: &str, key: &str) -> (Code, String, String) {
    let mut request = Request::new(());
    request.metadata_mut().insert("idempotency-key", key.parse().expect("a value"));
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.expect("ready");
    let reply =
        client.unary(request, format!("/users/{method}").parse().expect("a path"), ProstCodec::<(), String>::default());
    let (code, message, metadata) = match reply.await {
        Ok(reply) => (Code::Ok, reply.get_ref().clone(), reply.metadata().clone()),
        Err(status) => (status.code(), status.message().to_owned(), status.metadata().clone()),
    };
    (code, message, metadata.get(SOURCE).map_or("", |source| source.to_str().expect("text")).to_owned())
}

#[tokio::test]
async fn chosen_methods_replay_replies_and_errors() {
    let (channel, _) = start().await;
    for (method, key, code, message, source) in [
        ("Register", "12345678", Code::Ok, "1", "original"),
        ("Register", "12345678", Code::Ok, "1", "cache"),
        ("Fail", "12345678", Code::Unauthenticated, "2", "original"),
        ("Fail", "12345678", Code::Unauthenticated, "2", "cache"),
        ("Register", "short", Code::InvalidArgument, "wrong key length", ""),
        ("List", "short", Code::Ok, "3", "original"),
        ("List", "short", Code::Ok, "4", "original"),
    ] {
        assert_eq!(rpc(&channel, method, key).await, (code, message.to_owned(), source.to_owned()));
    }
}

#[tokio::test]
async fn a_call_in_flight_already_exists() {
    let (channel, hanging) = start().await;
    let duplicate = async {
        hanging.notified().await;
        rpc(&channel, "Hang", "12345678").await
    };
    tokio::select! {
        _ = rpc(&channel, "Hang", "12345678") => panic!("it hangs"),
        (code, ..) = duplicate => assert_eq!(code, Code::AlreadyExists),
    }
}
