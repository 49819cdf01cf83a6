//! Many leases at once. Tests start in alphabetical order, so this long one overlaps with most of the others.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use idem::{Error, Policy, metrics};
use metrics_util::debugging::DebuggingRecorder;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::fault_support::{Counts, builder_at, eventually, warm};
use crate::support::{keys, server};

#[tokio::test]
async fn ten_thousand_leases_are_renewed_by_one_renewer_and_none_is_lost() {
    const MANY: u32 = 10_000;
    const FEW: usize = 100;
    // Long enough for a debug build on a busy machine to renew every lease.
    let lease = Duration::from_secs(30);
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let policy = Policy::new().lease(lease).retention(Duration::from_mins(10));
    let engine = builder_at(&server.url(), true).policy(policy).store_timeout(Duration::from_secs(30)).build().unwrap();
    warm(&engine).await;
    drop(counts.take());
    let tasks = Handle::current().metrics().num_alive_tasks();

    // All leases are held concurrently, but only a few calls start or finish at a time. Otherwise, this task would poll
    // thousands of woken futures repeatedly, while tokio's cooperative budget lets only a few make progress.
    let begin = Semaphore::new(FEW);
    let end = Semaphore::new(0);
    let leased = async |number: u32| {
        let beginning = begin.acquire().await.expect("open");
        let mut ending = None;
        let call = engine.operation("many").key(&number).fingerprint(&());
        let call = call.run(async |attempt| {
            drop(beginning);
            tokio::select! {
                loss = attempt.lost() => panic!("{number}: {loss:?}"),
                permit = end.acquire() => ending = permit.ok(),
            }
            Ok::<_, Error>(number)
        });
        call.await
    };
    let mut held: FuturesUnordered<_> = (0..MANY).map(leased).collect();
    let all_run = async {
        // The deadline applies to each step, because a busy machine can take much longer for all of them.
        for claimed in (0..=i64::from(MANY)).step_by(FEW) {
            eventually("more calls are running", || keys(&server) >= claimed).await;
        }
        // A renewal has its own task only while it is in flight.
        eventually("no task per lease", || Handle::current().metrics().num_alive_tasks() < tasks + FEW).await;
        // Even the youngest lease needs more than its first renewal to last this long.
        tokio::time::sleep(lease * 7 / 5).await;
        end.add_permits(FEW);
    };
    let complete = async {
        while let Some(ended) = held.next().await {
            ended.expect("executed");
        }
    };
    tokio::join!(complete, all_run);
    let counted = counts.take();
    assert_eq!(counted.sum(metrics::CALLS, &[("outcome", "executed")]), u64::from(MANY));
    for never in [metrics::LEASES_LOST, metrics::TAKEOVERS, metrics::LOST_RECORDS, metrics::STORE_ERRORS] {
        assert_eq!(counted.sum(never, &[]), 0, "{never}");
    }
}
