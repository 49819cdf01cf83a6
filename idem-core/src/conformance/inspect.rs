//! Conformance scenarios for [`Store::inspect`] and [`Store::list`].

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::Identity;
use crate::key::Key;
use crate::protocol::{Complete, InspectReply, Inspection, List, RenewReply, Status};
use crate::record::Ending;
use crate::store::Store;

use super::intent::{Intent, answered};

/// Runs all scenarios in this module.
///
/// # Panics
///
/// Panics if the store violates the protocol.
pub async fn all(store: &impl Store) {
    every_status_is_told(store).await;
    an_unknown_outcome_is_told_whether_anyone_met_it_or_not(store).await;
    a_look_changes_nothing(store).await;
    a_list_has_every_record_of_an_operation_and_no_other(store).await;
    a_list_of_all_has_each_operation(store).await;
}

async fn known(store: &impl Store, intent: &Intent) -> Inspection {
    match answered(store.inspect(&intent.identity).await) {
        InspectReply::Known(known) => known,
        other => panic!("the identity is known, not {other:?}"),
    }
}

async fn every_status_is_told(store: &impl Store) {
    let intent = Intent::new();
    assert_eq!(answered(store.inspect(&intent.identity).await), InspectReply::Absent);

    let (claim, grant) = intent.won(store).await;
    let seen = known(store, &intent).await;
    assert_eq!((seen.fence, seen.attempt), (grant.fence, 1));
    assert!(matches!(seen.status, Status::InFlight { left } if !left.is_zero() && left <= Intent::LEASE + MS * 2));
    assert!(seen.expires_in.is_some_and(|life| life > Intent::LEASE && life <= MS * 60_000), "{seen:?}");
    assert!(seen.age() < MS * 60_000);

    answered(store.release(&intent.release(&claim, Some(grant))).await);
    assert_eq!(known(store, &intent).await.status, Status::Released);

    for (ending, status) in [(Ending::Completed, Status::Completed), (Ending::Failed, Status::Failed)] {
        let intent = Intent::new();
        let (claim, grant) = intent.won(store).await;
        let long = vec![b'x'; 1 << 16];
        answered(store.complete(&Complete { ending, ..intent.complete(&claim, grant, long, false) }).await);
        let seen = known(store, &intent).await;
        assert_eq!((seen.status, seen.fence, seen.attempt), (status, grant.fence, 1));
        assert!(!seen.is_unresolved());
    }
}

async fn an_unknown_outcome_is_told_whether_anyone_met_it_or_not(store: &impl Store) {
    let crashed = Intent::new();
    let unknown = Intent::new();
    crashed.won(store).await;
    unknown.unknown(store).await;
    crashed.lease_ends().await;
    let crashed = known(store, &crashed).await;
    let unknown = known(store, &unknown).await;
    assert_eq!((crashed.status, unknown.status), (Status::Crashed, Status::Unknown));
    assert!(crashed.is_unresolved() && unknown.is_unresolved());
    assert!(unknown.expires_in.is_some_and(|life| life > MS * 6 * 86_400_000), "it waits for a person: {unknown:?}");
}

async fn a_look_changes_nothing(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.won(store).await;
    let before = known(store, &intent).await;
    tokio::time::sleep(MS * 20).await;
    let after = known(store, &intent).await;
    assert!(after.expires_in < before.expires_in, "its life goes on: {before:?}, {after:?}");
    assert_eq!(answered(store.renew(&intent.renew(&claim, grant, false)).await), RenewReply::Renewed);
}

/// The operation names contain characters that some stores treat as wildcards.
async fn a_list_has_every_record_of_an_operation_and_no_other(store: &impl Store) {
    let own = rand::random::<u64>();
    let names = ["", "*", "?", "[a-z]", "\\", "\\*", ".*", "%"].map(|awkward| format!("conformance.{own}{awkward}"));
    let keys = [String::from("1"), "[*]".into(), "{2}".into(), "é".into(), "long".repeat(100)];
    for name in &names {
        for key in &keys {
            of(name, key).unknown(store).await;
        }
    }
    for name in &names {
        let right: BTreeSet<_> = keys.iter().map(|key| of(name, key).identity.text().to_owned()).collect();
        assert_eq!(listed(store, Some(name.clone())).await, right, "{name}");
    }
}

async fn a_list_of_all_has_each_operation(store: &impl Store) {
    let own = rand::random::<u64>();
    let intents = ["a", "b"].map(|name| of(&format!("conformance.{own}.{name}"), "1"));
    for intent in &intents {
        intent.unknown(store).await;
    }
    let all = listed(store, None).await;
    for intent in &intents {
        assert!(all.contains(intent.identity.text()), "{}", intent.identity.text());
    }
}

fn of(name: &str, key: &str) -> Intent {
    let key = Key::of(key).expect("a key that is not blank");
    Intent { identity: Identity::new(name.to_owned(), None, &key), ..Intent::new() }
}

/// Returns the identity text of every listed record. If `name` is given, asserts that each record has an unknown
/// outcome.
async fn listed(store: &impl Store, name: Option<String>) -> BTreeSet<String> {
    let mut met = BTreeSet::new();
    let mut from = None;
    let is_ours = name.is_some();
    let name = name.map(Cow::Owned);
    loop {
        let page = answered(store.list(&List { name: name.clone(), from }).await);
        for found in page.found {
            let is_unresolved = matches!(found.reply, InspectReply::Known(known) if known.is_unresolved());
            assert!(is_unresolved || !is_ours, "{:?}", found.reply);
            met.insert(found.identity.text().to_owned());
        }
        match page.next {
            Some(next) => from = Some(next),
            None => return met,
        }
    }
}

const MS: Duration = Duration::from_millis(1);
