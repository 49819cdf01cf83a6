//! The manual's startup function for tests that run a real actix-web server.

use std::io;
use std::net::TcpListener;

use actix_web::dev::{Server, Service as _};
use actix_web::{App, HttpServer, web};
use idem::{Engine, idempotent};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[rustfmt::skip]
fn start(listener: TcpListener, engine: Engine) -> io::Result<Server> {
    let app = move || {
        let engine = engine.clone();
        App::new().configure(routes).wrap_fn(move |request, service| {
            idem::with_engine(engine.clone(), service.call(request))
        })
    };
    Ok(HttpServer::new(app).listen(listener)?.run())
}

#[idempotent(name = "greet", key = user, skip(greeting), detach)]
async fn greet(user: u32, greeting: String) -> Result<String, idem::Error> {
    Ok(greeting)
}

fn routes(config: &mut web::ServiceConfig) {
    let handler = async |path: web::Path<String>| greet(1, path.into_inner()).await.unwrap_or_else(|it| it.to_string());
    config.route("/{greeting}", web::get().to(handler));
}

/// Starts a server, and returns its responses to two requests with the same key.
async fn greetings(start: impl FnOnce(TcpListener) -> io::Result<Server>, paths: [&str; 2]) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(start(listener).expect("a server"));
    let mut bodies = Vec::new();
    for path in paths {
        let mut socket = TcpStream::connect(address).await.expect("a connection");
        let request = format!("GET /{path} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.expect("the request is sent");
        let mut response = String::new();
        socket.read_to_string(&mut response).await.expect("a response");
        bodies.push(response.split_once("\r\n\r\n").expect("a body").1.to_owned());
    }
    bodies
}

#[tokio::test]
async fn servers_with_their_own_engines_share_no_result() {
    let with_new_engine = |listener| start(listener, Engine::in_memory());
    let (one, other) = tokio::join!(greetings(with_new_engine, ["a", "b"]), greetings(with_new_engine, ["c", "d"]));
    assert_eq!([one, other], [["a", "a"], ["c", "c"]]);
}

#[tokio::test]
async fn the_errors_of_the_two_usual_mistakes_name_the_remedy() {
    idem::test_engine!();
    let without_engine = |listener| Ok(HttpServer::new(|| App::new().configure(routes)).listen(listener)?.run());
    let missing = greetings(without_engine, ["a", "b"]).await.remove(0);
    assert!(missing.starts_with("greet: no engine"), "{missing}");
    for message in [missing, idem::call::AlreadyInstalled.to_string()] {
        assert!(message.contains("once in `main`") && message.contains("other runtimes"), "{message}");
        assert!(message.ends_with("`idem::with_engine`"), "{message}");
    }
}

#[test]
fn the_manual_shows_this_startup_function() {
    let source = include_str!("startup.rs");
    let function = &source[source.find("fn start(").unwrap()..source.find("\n#[idempotent").unwrap()];
    assert!(include_str!("../../../docs/testing.md").contains(function), "{function}");
}
