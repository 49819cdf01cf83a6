//! The conformance suite fails stores with plausible mistakes, names the cause, and does not blame a slow store.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::FutureExt as _;
use idem_core::conformance;

use crate::support::table::{Mistake, Table};

const SEEDS: u64 = 20;

async fn failure_of(suite: impl Future<Output = ()>) -> Option<String> {
    let panic = AssertUnwindSafe(suite).catch_unwind().await.err()?;
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    Some(message.expect("the suite's panics have a message").to_owned())
}

fn table(mistake: Option<Mistake>, seed: u64) -> Table {
    Table { mistake, seed, capacity: Some(1000), ..Table::default() }
}

async fn assert_found(mistakes: &[(Mistake, &str)]) {
    for &(mistake, expected) in mistakes {
        for seed in 0..SEEDS {
            let table = table(Some(mistake), seed);
            let failure = failure_of(conformance::all(&table));
            let failure = failure.await.unwrap_or_else(|| panic!("{mistake:?} passes with seed {seed}"));
            assert!(failure.contains(expected), "{mistake:?} with seed {seed}: {failure}");
            assert!(!failure.contains("too slow"), "{mistake:?} with seed {seed}: {failure}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_correct_table_with_a_small_limit_passes() {
    for seed in 0..SEEDS {
        let table = table(None, seed);
        conformance::all(&table).await;
    }
}

#[tokio::test(start_paused = true)]
async fn identities_that_share_a_row_are_found() {
    assert_found(&[
        (Mistake::Key(|id| id.text().to_lowercase()), "only in case"),
        (Mistake::Key(|id| id.text().replace('\u{e9}', "e")), "only in an accent"),
        (Mistake::Key(|id| id.text().replace("n\u{303}", "\u{f1}")), "only in Unicode normalization"),
        (Mistake::Key(|id| id.text().replace(|c| c > '\u{ffff}', "?")), "only in an emoji"),
        (Mistake::Key(|id| id.text().chars().take(191).collect()), "the key column is too short"),
        (Mistake::Key(|id| format!("{} {:?}", id.name(), id.key_parts())), "only in their scope"),
        (Mistake::Key(|id| id.text().split_once(':').unwrap().1.into()), "only in their operation"),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn writes_without_the_right_condition_are_found() {
    assert_found(&[
        (Mistake::UnconditionalInsert, "an insert must start again"),
        (Mistake::IgnoresFailedCondition, "an insert must start again"),
        (Mistake::UnconditionalUpdate, "concurrent claims on a released key were acquired: an update must lock"),
        (Mistake::UnconditionalOverExpired, "concurrent claims replaced an expired record"),
        (Mistake::ComparesFence, "A completion does not change the fencing token"),
        (Mistake::ComparesBytes, "`Write::Extend` must check and change"),
        (Mistake::UnconditionalExtend, "`Write::Extend` must check and change"),
        (Mistake::UnconditionalDelete, "`Write::Delete` needs the same condition"),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn wrong_ttls_limits_and_listings_are_found() {
    assert_found(&[
        (Mistake::TtlOf32Bits, "more than 32 bits"),
        (Mistake::TtlInSeconds, "accurate to a few milliseconds"),
        (Mistake::IgnoresExtend, "renewal"),
        (Mistake::IgnoresExpiry, "an expired record counts as absent"),
        (Mistake::UndeclaredLimit, "unless the store declares a lower `result_limit`"),
        (Mistake::OnlyFirstPage, "on a later page"),
        (Mistake::UnderscoreWildcard, "and no others"),
    ])
    .await;
}

/// Stalls each request of `suite` in turn, and returns how many of those runs have failed.
async fn failures_with_a_stall(suite: impl AsyncFn(&Table)) -> usize {
    let prompt = table(None, 0);
    suite(&prompt).await;
    let mut failures = 0;
    for request in 0..prompt.shared.updates.load(SeqCst) {
        if let Some(failure) = failure_of(suite(&Table { stalled: Some(request), ..table(None, 0) })).await {
            assert!(failure.starts_with("the store or its host may be too slow"), "request {request}: {failure}");
            failures += 1;
        }
    }
    failures
}

#[tokio::test(start_paused = true)]
async fn a_correct_store_that_stalls_is_reported_as_slow() {
    let failures = [
        failures_with_a_stall(async |table| conformance::claim::all(table).await).await,
        failures_with_a_stall(async |table| conformance::renew::all(table).await).await,
        failures_with_a_stall(async |table| conformance::complete::all(table).await).await,
        failures_with_a_stall(async |table| conformance::release::all(table).await).await,
        failures_with_a_stall(async |table| conformance::resolve::all(table).await).await,
        failures_with_a_stall(async |table| conformance::inspect::all(table).await).await,
    ];
    assert!(failures.iter().all(|count| *count > 0), "{failures:?}");
    assert_eq!(failures_with_a_stall(async |table| conformance::amend::all(table).await).await, 0);
    assert_eq!(failures_with_a_stall(async |table| conformance::withdraw::all(table).await).await, 0);
}
