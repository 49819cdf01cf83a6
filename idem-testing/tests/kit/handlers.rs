//! Handlers with different bugs, each next to its corrected version.
#![allow(clippy::needless_pass_by_value, reason = "the lint exempts `Fn` arguments, but not `AsyncFn`")]

use idem::testing::Failure;
use idem::{Attempt, Error, idempotent};
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestError, TestRunner};

use crate::bank::{Bank, assert_fails, simulation};

fn crashes(handler: impl AsyncFn(&Bank, u32) -> Result<(), Error>, expected: &[&str]) -> Result<usize, Failure> {
    simulation().crash_at_every_await(
        async |bank| handler(bank, 1).await,
        async |bank, retry| {
            retry.unwrap();
            assert_eq!(bank.entries(), expected);
        },
    )
}

#[test]
fn finds_a_charge_that_a_takeover_repeats() {
    #[idempotent(key = order, skip(bank))]
    async fn wrong(bank: &Bank, order: u32) -> Result<(), Error> {
        bank.book("charge").await;
        Ok(())
    }
    #[idempotent(
        name = "handlers.fixed", key = order, skip(bank), unknown = |_| false,
        recover = bank.find("charge"), recover_after = "at once",
    )]
    async fn fixed(bank: &Bank, order: u32) -> Result<(), Error> {
        bank.book("charge").await;
        Ok(())
    }
    assert_fails(crashes(wrong, &["charge"]), "await point 4: \"booked\" (idem-testing/tests/kit/bank.rs:");
    assert_eq!(crashes(fixed, &["charge"]).unwrap(), 7);
}

#[test]
fn finds_a_downstream_key_that_changes_with_each_attempt() {
    #[idempotent(key = order, skip(bank))]
    async fn wrong(bank: &Bank, order: u32) -> Result<(), Error> {
        bank.book_once(&Attempt::current().fence().to_string(), "charge").await;
        Ok(())
    }
    #[idempotent(key = order, skip(bank))]
    async fn fixed(bank: &Bank, order: u32) -> Result<(), Error> {
        bank.book_once(&Attempt::current().downstream_key("bank"), "charge").await;
        Ok(())
    }
    assert_fails(crashes(wrong, &["charge"]), r#"left: ["charge", "charge"]"#);
    crashes(fixed, &["charge"]).unwrap();
}

#[test]
fn finds_a_recovery_that_accepts_half_a_transfer() {
    async fn transfer(bank: &Bank) -> Result<(), Error> {
        bank.book_once("from", "debit").await;
        bank.book_once("to", "credit").await;
        Ok(())
    }
    #[idempotent(
        name = "handlers.wrong", key = order, skip(bank), unknown = |_| false,
        recover = bank.find("debit"), recover_after = "at once",
    )]
    async fn wrong(bank: &Bank, order: u32) -> Result<(), Error> {
        transfer(bank).await
    }
    #[idempotent(
        name = "handlers.fixed", key = order, skip(bank), unknown = |_| false,
        recover = bank.find("credit"), recover_after = "at once",
    )]
    async fn fixed(bank: &Bank, order: u32) -> Result<(), Error> {
        transfer(bank).await
    }
    assert_fails(crashes(wrong, &["debit", "credit"]), r#"left: ["debit"]"#);
    crashes(fixed, &["debit", "credit"]).unwrap();
}

#[test]
fn finds_a_side_effect_that_is_left_to_a_background_task() {
    #[idempotent(key = order, skip(bank))]
    async fn wrong(bank: &Bank, order: u32) -> Result<(), Error> {
        let bank = bank.clone();
        tokio::spawn(async move { bank.book_once("fee", "fee").await });
        Ok(())
    }
    #[idempotent(key = order, skip(bank))]
    async fn fixed(bank: &Bank, order: u32) -> Result<(), Error> {
        let bank = bank.clone();
        tokio::spawn(async move { bank.book_once("fee", "fee").await }).await.unwrap();
        Ok(())
    }
    assert_fails(crashes(wrong, &["fee"]), "await point 4: after idem stores the result");
    crashes(fixed, &["fee"]).unwrap();
}

#[idempotent(key = entry, skip(bank))]
async fn deduplicated(bank: &Bank, entry: &'static str) -> Result<(), Error> {
    bank.book(entry).await;
    Ok(())
}

fn duplicates<T>(handler: impl AsyncFn(&Bank, &'static str) -> T) -> Result<Vec<&'static str>, Failure> {
    simulation().duplicates(7, &["a", "b"], async |bank, entry| handler(bank, entry).await, async |bank| bank.entries())
}

#[test]
fn finds_a_race_between_a_check_and_a_write() {
    async fn wrong(bank: &Bank, entry: &'static str) {
        if bank.find(entry).await.unwrap().is_none() {
            bank.book(entry).await;
        }
    }
    assert_fails(duplicates(wrong), "failed with duplicates (seed 7)");
    assert_eq!(duplicates(deduplicated).unwrap(), ["a", "b"]);
}

#[test]
fn proptest_shrinks_a_late_duplicate_that_overwrites_a_newer_value() {
    fn property<T>(handler: impl AsyncFn(&Bank, &'static str) -> T) -> Result<(), TestError<Vec<&'static str>>> {
        let config =
            ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(16) };
        TestRunner::new(config).run(&prop::collection::vec(prop::sample::select(vec!["a", "b"]), 0..8), |limits| {
            let set = async |bank: &Bank, limit: &&'static str| handler(bank, limit).await;
            simulation().duplicates(7, &limits, set, async |bank| bank.entries().pop())?;
            Ok(())
        })
    }
    let Err(TestError::Fail(_, smallest)) = property(Bank::book) else { panic!("the bug was not found") };
    assert_eq!(smallest.len(), 2);
    property(deduplicated).unwrap();
}
