//! Each claim's fencing token is higher than all earlier ones, whatever happened in between.

use std::time::Duration;

use futures_util::FutureExt as _;
use idem::{Engine, Error, ErrorKind, Fence, Policy};
use tokio::sync::Notify;

use crate::fault_support::eventually;
use crate::lease_support::{KEY, job};
use crate::support::{engine, engine_with, server, value};

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Retries until the body runs, and returns that attempt's fencing token.
async fn fence(engine: &Engine, body: impl AsyncFn() -> Result<(), Failure>) -> Fence {
    loop {
        let mut fence = None;
        let hangs = Notify::new();
        let call = job(engine).run(async |attempt| {
            fence = Some(attempt.fence());
            if let Some(end) = body().now_or_never() {
                return end;
            }
            hangs.notify_one();
            std::future::pending().await
        });
        // Cancel the call if its body hangs.
        let ended = tokio::select! {
            ended = call => ended,
            () = hangs.notified() => Ok(()),
        };
        if let Some(fence) = fence {
            return fence;
        }
        let error = ended.expect_err("it did not run");
        let error = Error::extract(&*error).expect("an idem error").kind();
        assert!(matches!(error, ErrorKind::InFlight | ErrorKind::Store(_)), "{error:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn fencing_tokens_increase_however_the_previous_claim_ended() {
    let server = server();
    let policy = Policy::new().lease(Policy::MIN_LEASE).retention(Duration::from_millis(30));
    let engine = engine_with(&server, policy);
    let mut fences = Vec::new();
    while fences.len() < 50 {
        let claimed = match fences.len() % 5 {
            0 => fence(&engine, async || Err("released".into())).await,
            1 => fence(&engine, async || std::future::pending().await).await,
            2 => {
                let completed = fence(&engine, async || Ok(())).await;
                eventually("expired", || value(&server, KEY).is_none()).await;
                completed
            }
            3 => {
                server.command(&["SCRIPT", "FLUSH"]).expect("SCRIPT FLUSH");
                fence(&engine, async || Err("released".into())).await
            }
            _ => {
                server.command(&["CLIENT", "KILL", "TYPE", "normal"]).expect("CLIENT KILL");
                fence(&engine, async || Err("released".into())).await
            }
        };
        fences.push(claimed);
    }
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

/// Lua's numbers are doubles, which cannot represent every integer of this size.
#[tokio::test]
async fn fencing_tokens_above_two_to_the_53rd_are_exact() {
    let server = server();
    let engine = engine(&server);
    let released = async || fence(&engine, async || Err("released".into())).await.get();
    released().await;
    let seed = (1_u64 << 53) + 1;
    let text = Fence::new(seed).to_text();
    server.command(&[&b"SETRANGE"[..], KEY.as_bytes(), b"4", &text]).expect("SETRANGE");
    assert_eq!([released().await, released().await], [seed + 1, seed + 2]);
}
