//! A payment provider. It runs in the process that injects the faults, so its requests and its ledger outlive workers.
//!
//! Each connection to its Unix socket carries one line of JSON in each direction.

mod client;
mod ledger;

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use serde::{Deserialize, Serialize};
use tempfile::TempDir;

pub(crate) use self::client::Client;
use self::ledger::Ledger;
use crate::journal::{CallId, Time, Writer};
use crate::payment::Scenario;

const SOCKET: &str = "provider";

/// The call that sends a request.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(crate) worker: usize,
    pub(crate) call: CallId,
    pub(crate) scenario: Scenario,
    /// When the call began.
    pub(crate) called: Time,
}

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Charge { sender: Sender, card: String, cents: u64 },
    Refund { sender: Sender, key: String, payment: u32, number: i32, cents: u64 },
    FindRefund { payment: u32, number: i32 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Response {
    /// The receipt of a charge or a refund, which names the call that moved the money.
    Paid(CallId),
    NotFound,
    Refused,
    /// A 500, which is saved under a refund's key.
    Failed,
    /// The request was too old to reach the ledger.
    Expired,
}

/// Dropping this waits for the requests in flight, so stop the workers first.
#[derive(Debug)]
pub(crate) struct Provider {
    dir: TempDir,
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Provider {
    /// Starts a provider that records in `journal` whenever it moves money.
    pub(crate) fn start(journal: &Path) -> io::Result<Self> {
        let dir = TempDir::with_prefix("idem-chaos-")?;
        let listener = UnixListener::bind(dir.path().join(SOCKET))?;
        let ledger = Mutex::new(Ledger::new(Writer::open(journal)?));
        let is_stopping = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_stopping);
        let thread = thread::spawn(move || serve(&listener, &ledger, &flag));
        Ok(Self { dir, is_stopping, thread: Some(thread) })
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join(SOCKET)
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        // Only a connection wakes the listener.
        if UnixStream::connect(self.socket()).is_ok() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

fn serve(listener: &UnixListener, ledger: &Mutex<Ledger>, is_stopping: &AtomicBool) {
    thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            if is_stopping.load(Ordering::SeqCst) {
                break;
            }
            // An error only means that the worker has timed out or was killed.
            scope.spawn(move || respond(&stream, ledger).ok());
        }
    });
}

fn respond(mut stream: &UnixStream, ledger: &Mutex<Ledger>) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let request = serde_json::from_str(&line)?;
    let scenario = match &request {
        Request::Charge { sender, .. } | Request::Refund { sender, .. } => sender.scenario,
        Request::FindRefund { .. } => Scenario::Succeed,
    };
    if scenario == Scenario::LoseRequest {
        return Ok(());
    }
    thread::sleep(scenario.delay());
    let response = ledger.lock().unwrap_or_else(PoisonError::into_inner).apply(request);
    if scenario == Scenario::LoseReply {
        return Ok(());
    }
    stream.write_all(&to_line(&response)?)
}

fn to_line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}
