//! The stack that the conformance suites need in a debug build, on a store whose futures are as large as the AWS SDK's.

use std::hint::black_box;
use std::process::Command;
use std::{env, thread};

use idem_core::protocol::{List, Page, Step, Stored};
use idem_core::store::{RecordStore, StoreError};
use idem_core::{Identity, MemoryStore, conformance};

/// Release 0.1.15 needs 1,540 KiB on x86-64, and a test's thread has 2,048.
const STACK: usize = 1600 * 1024;
const FUTURE: usize = 16 * 1024;

#[derive(Debug)]
struct LargeFutures(MemoryStore);

async fn round_trip() {
    let request = [0_u8; FUTURE];
    tokio::task::yield_now().await;
    black_box(&request);
}

#[allow(clippy::large_futures, reason = "they are the subject of the test")]
impl RecordStore for LargeFutures {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        round_trip().await;
        self.0.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        round_trip().await;
        self.0.page(request).await
    }
}

#[test]
#[ignore = "the next test runs it as a process, because a stack overflow aborts"]
fn on_a_limited_stack() {
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn run() {
        conformance::all(&LargeFutures(MemoryStore::new())).await;
    }
    thread::Builder::new().stack_size(STACK).spawn(run).unwrap().join().unwrap();
}

#[test]
fn a_store_with_large_futures_does_not_overflow_the_stack() {
    let mut test = Command::new(env::current_exe().unwrap());
    let output = test.args(["--ignored", "--exact", "conformance_stack::on_a_limited_stack"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}
