//! Store failures must not leak secrets into errors, logs or metrics.

use std::error::Error as StdError;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::{Engine, Error, RedisStore};
use metrics_util::debugging::DebuggingRecorder;
use test_support::{Direction, Proxy, RedisServer};
use tracing_subscriber::fmt::MakeWriter;

use crate::support::{STORE_TIMEOUT, server};

/// Values that must never be reported. Their common prefix makes them easy to search for.
const SECRETS: [&str; 6] = ["mark-user", "mark-password", "mark-tenant", "mark-key", "mark-argument", "mark-result"];

/// Captured log output.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.0.lock().expect("the lock is not poisoned").clone()).expect("text")
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("the lock is not poisoned").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

fn url(password: &str, port: u16) -> String {
    format!("redis://{}:{password}@127.0.0.1:{port}", SECRETS[0])
}

async fn call(url: &str, timeout: Duration) -> Result<String, Error> {
    let store = RedisStore::from_url(url).expect("a URL");
    let engine = Engine::builder(store).store_timeout(timeout).build().expect("valid");
    let call = engine.operation("job").key(SECRETS[3]).scope(SECRETS[2]).fingerprint(SECRETS[4]);
    call.run(async |_| Ok(SECRETS[5].to_owned())).await
}

/// Formats the error and all its sources in every `Display` and `Debug` form.
fn format_chain(error: &Error) -> String {
    let chain = std::iter::successors(Some(error as &(dyn StdError + 'static)), |&error| error.source());
    chain.map(|error| format!("{error} {error:#} {error:?} {error:#?}\n")).collect::<Vec<_>>().concat()
}

#[tokio::test]
async fn errors_logs_and_metrics_never_contain_a_password_a_key_or_a_result() {
    let log = Log::default();
    let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).with_max_level(tracing::Level::INFO).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);

    let server = server();
    let gone = closed_port();
    let password = format!(">{}", SECRETS[1]);
    server.command(&["ACL", "SETUSER", SECRETS[0], "on", &password, "~*", "+@all"]).expect("a reply");
    let silent = Proxy::start(server.port()).expect("a proxy");
    silent.black_hole(Direction::ToClient, true);
    call(&url(SECRETS[1], server.port()), STORE_TIMEOUT).await.expect("it runs");
    let mut all = String::new();
    for (url, timeout) in [
        (url("mark-password-other", server.port()), STORE_TIMEOUT),
        (url(SECRETS[1], gone), STORE_TIMEOUT),
        (url(SECRETS[1], silent.port()), Duration::from_millis(200)),
    ] {
        all += &format_chain(&call(&url, timeout).await.expect_err("a store error"));
    }
    let foreign = [SECRETS[2], SECRETS[3]].join(":");
    server.command(&["SET", &format!("idem:{{job:{foreign}}}"), "mark-result"]).expect("a reply");
    all += &format_chain(&call(&url(SECRETS[1], server.port()), STORE_TIMEOUT).await.expect_err("a corrupt record"));

    all += &log.text();
    all.extend(snapshotter.snapshot().into_vec().into_iter().map(|(key, ..)| format!("{key:?} ")));
    assert!(all.contains("idem_store_errors_total"), "no store error was reported");
    for secret in SECRETS {
        assert!(!all.contains(secret), "{secret} in {all}");
    }
}

/// Returns a port on which nothing listens.
fn closed_port() -> u16 {
    let server = RedisServer::start().expect("a private redis-server");
    server.kill().expect("a kill");
    server.port()
}
