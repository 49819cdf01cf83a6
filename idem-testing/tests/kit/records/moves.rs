//! Changes to an operation's name, its store and its policy.

use std::time::{Duration, SystemTime};

use idem::{Fallback, MemoryStore, Policy};

use super::{Program, Repository, Retry, UNRECORDED};
use super::{assert_both_replay, assert_both_run_again, assert_breaks, assert_replays};
use crate::bank::assert_fails;

fn old() -> Program {
    program!([name = "pay", key = order] (order: u32 = 1, cents: u32 = 50))
}

fn new() -> Program {
    program!([name = "charge", key = order] (order: u32 = 1, cents: u32 = 50))
}

fn renamed() -> Fallback {
    Fallback::new().renamed("pay", "charge")
}

#[tokio::test(start_paused = true)]
async fn another_name_fails_with_both_cures() {
    assert_both_run_again(old(), new(), "the operation now seems to be called").await;
    let cures = [r#"`name = "pay"`"#, r#"`Fallback::new().renamed("pay", "charge")`"#];
    assert_breaks(old(), new(), Retry::RunsAgain, &cures).await;
    let unrelated = program!([name = "charge", key = order] (order: u32 = 2, cents: u32 = 50));
    assert_breaks(old(), unrelated, Retry::RunsAgain, &["no call has this name and key", "NEW_NAME"]).await;
}

#[tokio::test(start_paused = true)]
async fn moving_a_function_without_a_name_fails_until_it_gets_the_old_one() {
    mod moved {
        pub(super) fn program() -> super::Program {
            program!([key = order] (order: u32 = 1))
        }
    }
    let unnamed = program!([key = order] (order: u32 = 1));
    assert_both_run_again(unnamed, moved::program(), "`name = \"kit::records::moves::").await;
    assert_replays(unnamed, program!([name = "kit::records::moves::call", key = order] (order: u32 = 1))).await;
}

#[tokio::test(start_paused = true)]
async fn a_rename_passes_step_by_step_and_fails_if_a_skipped_step_hides_records() {
    let overlap = new().with(|builder| builder.fallback(renamed().overlap()));
    let switch = new().with(|builder| builder.fallback(renamed()));
    assert_both_replay(old(), overlap).await;
    assert_both_replay(overlap, switch).await;
    assert_both_replay(switch, new()).await;
    assert_breaks(overlap, new(), Retry::RunsAgain, &["`pay`", "would run again"]).await;
    assert_breaks(switch, old(), Retry::RunsAgain, &["`charge`", "would run again"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_rename_needs_its_fallback_until_the_old_line_is_deleted() {
    let repository = Repository::of(old()).await;
    repository.run(false, new().with(|builder| builder.fallback(renamed().overlap()))).await.unwrap();
    let switch = new().with(|builder| builder.fallback(renamed()));
    assert_fails(repository.run(false, switch).await, UNRECORDED);
    repository.assert_passes(switch).await;

    repository.assert_fails(old(), &["records.jsonl:2: `charge`", "would run again"]).await;
    repository.assert_fails(new(), &["records.jsonl:3: `pay`", "would run again", "delete the line"]).await;
    let text = repository.text();
    std::fs::write(&repository.path, text.lines().take(2).collect::<Vec<_>>().join("\n")).unwrap();
    repository.run(false, new()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_fallback_does_not_hide_another_change() {
    let repository = Repository::of(old()).await;
    for (changed, text) in [
        (program!([name = "charge", key = (order, 1)] (order: u32 = 1, cents: u32 = 50)), "the key has changed"),
        (program!([name = "charge", key = order] (order: u32 = 1)), "`Mismatch`"),
        (program!([name = "charge", key = order] (order: u32 = 1, cents: u32 = 50) -> bool = true), "`Undecodable`"),
    ] {
        repository.assert_fails(changed.with(|builder| builder.fallback(renamed())), &[text]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_to_another_store_passes_also_with_a_rename() {
    let repository = Repository::of(old()).await;
    repository.assert_passes(old().with(|builder| builder.fallback(Fallback::new().store(MemoryStore::new())))).await;
    repository
        .assert_passes(new().with(|builder| builder.fallback(renamed().store(MemoryStore::new()).overlap())))
        .await;
    repository.assert_passes(new().with(|builder| builder.fallback(renamed().store(MemoryStore::new())))).await;
}

#[tokio::test(start_paused = true)]
async fn a_fallback_to_the_first_release_does_not_cover_a_recent_record() {
    let raw = program!([name = "shop::r#async::pay", key = order] (order: u32 = 1))
        .with(|builder| builder.fallback(Fallback::new().first_release(SystemTime::UNIX_EPOCH)));
    let plain = program!([name = "shop::async::pay", key = order] (order: u32 = 1));
    assert_breaks(plain, raw, Retry::RunsAgain, &["would run again"]).await;
}

#[tokio::test(start_paused = true)]
async fn another_policy_passes() {
    for changed in [
        old().with(|builder| builder.policy(Policy::new().retention(Duration::from_hours(1)))),
        old().with(|builder| builder.policy(Policy::new().at_most_once())),
        old().with(|builder| builder.policy(Policy::new().compress_above(0))),
        program!([name = "pay", key = order, recover = async { Ok(None) }, recover_after = "at once"]
            (order: u32 = 1, cents: u32 = 50)),
    ] {
        assert_both_replay(old(), changed).await;
    }
}
