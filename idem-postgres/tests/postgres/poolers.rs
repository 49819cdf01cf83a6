//! Poolers that end a session with a SQLSTATE of their own choice, after its statement has committed.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use idem::{Engine, Error, ErrorKind, OnOutage, Policy};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{Db, engine, eventually, pool, url};

const KEY: &str = "pooled-order";
const READY_FOR_QUERY: &[u8] = b"Z\0\0\0\x05I";

/// Empties the store, and connects through a pooler that replaces the first `faults` replies about `KEY` with an error.
async fn behind_pooler(db: &Db, severity: &str, sqlstate: &str, faults: u32) -> Engine {
    db.run("DELETE FROM idem_records").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    let target = db.server.port();
    let fields = format!("S{severity}\0V{severity}\0C{sqlstate}\0Mthe pooler failed\0\0");
    let length = u32::try_from(fields.len() + 4).expect("a short message");
    let error = [b"E", &length.to_be_bytes()[..], fields.as_bytes()].concat();
    let faults = Arc::new(AtomicU32::new(faults));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, target, error.clone(), Arc::clone(&faults)));
        }
    });
    engine(&pool(&url(port)))
}

async fn relay(mut client: TcpStream, target: u16, error: Vec<u8>, faults: Arc<AtomicU32>) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", target)).await?;
    loop {
        let mut request = Vec::with_capacity(1 << 16);
        let mut reply = Vec::with_capacity(1 << 16);
        let length = tokio::select! {
            length = client.read_buf(&mut request) => length?,
            length = server.read_buf(&mut reply) => length?,
        };
        if length == 0 {
            return Ok(());
        }
        server.write_all(&request).await?;
        if String::from_utf8_lossy(&request).contains(KEY) && faults.load(SeqCst) > 0 {
            faults.fetch_sub(1, SeqCst);
            while !reply.ends_with(READY_FOR_QUERY) {
                reply.push(server.read_u8().await?);
            }
            return client.write_all(&error).await;
        }
        client.write_all(&reply).await?;
    }
}

async fn pay(engine: &Engine, runs: &Cell<u32>) -> Result<(), Error> {
    let body = async |_| {
        runs.set(runs.get() + 1);
        Ok(())
    };
    engine.operation("pay").key(KEY).at_most_once().run(body).await
}

#[tokio::test]
async fn a_claim_that_commits_before_its_session_ends_does_not_block_the_key() {
    let Some(db) = Db::start(&[]).await else { return };
    // A panic is ambiguous even if it looks like a missing grant. The last four SQLSTATEs end a session at any severity.
    for (severity, sqlstate) in [
        ("FATAL", "58000"),
        ("FATAL", "XX000"),
        ("PANIC", "42501"),
        ("ERROR", "08P01"),
        ("ERROR", "57P01"),
        ("ERROR", "25P03"),
        ("ERROR", "25P04"),
    ] {
        let engine = behind_pooler(&db, severity, sqlstate, 2).await;
        let runs = Cell::new(0);
        let what = format!("the key runs after {severity} {sqlstate}");
        eventually(&what, async || pay(&engine, &runs).await.is_ok()).await;
        assert_eq!(runs.get(), 1, "{severity} {sqlstate}");
    }
}

#[tokio::test]
async fn one_fatal_error_does_not_make_a_call_run_unprotected() {
    let Some(db) = Db::start(&[]).await else { return };
    for sqlstate in ["58000", "XX000"] {
        let engine = behind_pooler(&db, "FATAL", sqlstate, 1).await;
        for run in [1, 2] {
            let call = engine.operation("mail").policy(Policy::new().on_outage(OnOutage::RunUnprotected)).key(KEY);
            assert_eq!(call.run(async |_| Ok::<u8, Error>(run)).await, Ok(1), "{sqlstate}");
        }
    }
}

#[tokio::test]
async fn a_rejected_login_that_is_forwarded_to_a_statement_is_not_an_outage() {
    let Some(db) = Db::start(&[]).await else { return };
    for sqlstate in ["28P01", "28000", "3D000"] {
        let engine = behind_pooler(&db, "FATAL", sqlstate, u32::MAX).await;
        let call = engine.operation("mail").policy(Policy::new().on_outage(OnOutage::RunUnprotected)).key(KEY);
        let result = call.run(async |_| Ok::<_, Error>(())).await;
        assert_eq!(result.map_err(|error| error.kind()), Err(ErrorKind::Config), "{sqlstate}");
    }
}
