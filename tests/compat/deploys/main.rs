//! Rolling deploys and rollbacks, with each release and each configuration in its own process.

mod fleet;
mod large;
mod previous;
mod refunds;
mod steps;
#[path = "../worker"]
mod worker {
    pub(crate) mod protocol;
    pub(crate) mod refund_protocol;
}

use fleet::{Fleet, ORDERS};
use worker::protocol::Entry::{self, ClientKey, Function, Http, Nested, SecondEngine, Streams, Tx};
use worker::protocol::Flaw::{BrokenUpload, NoPermission};
use worker::protocol::Layers;
use worker::protocol::Migration::{self, Move, Rename};
use worker::protocol::Phase::{self, After, Before, Overlap, Switched};

/// Upgrades idem from the previous release, and rolls it back.
fn upgrade(entry: Entry, migration: Migration, phase: Phase) {
    let Some(mut fleet) = Fleet::start(entry, migration) else { return };
    let mut old = fleet.previous(phase);
    fleet.retry(&mut fleet.previous(phase), &mut old);
    let mut new = fleet.current(phase);
    fleet.replay(&mut new);
    fleet.side_by_side(&mut old, &mut new);
    match entry {
        Http(Layers::CloneWithPolicy) => {
            fleet.reject(&mut fleet.current(phase), &mut new, NoPermission);
            fleet.reject(&mut new, &mut old, NoPermission);
            fleet.reject(&mut old, &mut new, NoPermission);
        }
        Http(Layers::Uncompared) => fleet.reject(&mut old, &mut new, BrokenUpload),
        _ => {}
    }
    if let Http(_) = entry {
        fleet.crash(fleet.previous(phase), &mut new);
        fleet.crash(fleet.current(phase), &mut old);
    }
    drop((old, new));
    fleet.replay(&mut fleet.previous(phase));
}

/// Runs each phase beside the next one, starting from the previous release. A new process of the earlier phase then
/// checks the rollback.
fn migrate(entry: Entry, migration: Migration) {
    let Some(mut fleet) = Fleet::start(entry, migration) else { return };
    let (mut old, mut overlap) = (fleet.previous(Before), fleet.current(Overlap));
    fleet.side_by_side(&mut old, &mut overlap);
    fleet.side_by_side(&mut fleet.current(Before), &mut overlap);
    fleet.replay(&mut fleet.previous(Before));

    let mut switched = fleet.current(Switched);
    // A rollback leaves no record, so nothing tells the retry which name the failed attempt used.
    fleet.checks_downstream_keys = entry != Tx;
    // A retry can arrive two deploys after the failure.
    fleet.retry(&mut old, &mut switched);
    drop(old);
    fleet.side_by_side(&mut overlap, &mut switched);
    fleet.replay(&mut switched);
    fleet.replay(&mut fleet.current(Overlap));
    drop((overlap, switched, fleet));

    // The last phase starts when the old records have expired.
    let Some(mut fleet) = Fleet::start(entry, migration) else { return };
    fleet.side_by_side(&mut fleet.current(Switched), &mut fleet.current(After));
    fleet.replay(&mut fleet.current(Switched));
}

/// Runs a worker with group commit beside one of the previous release without it.
fn share_a_table() {
    let Some(mut fleet) = Fleet::start(Function, Move) else { return };
    let mut old = fleet.previous(After);
    fleet.group_commit = true;
    fleet.side_by_side(&mut old, &mut fleet.current(After));
    fleet.replay(&mut old);
    assert!(fleet.has_shared_commits());
}

/// The control: without the overlap phase, the old worker repeats every order that reached the new one first.
fn skip_overlap(entry: Entry, migration: Migration) {
    let Some(mut fleet) = Fleet::start(entry, migration) else { return };
    fleet.duplicate(&mut [&mut fleet.previous(Before), &mut fleet.current(Switched)]);
    let sequential = &fleet.ledger[..ORDERS as usize];
    assert_eq!(sequential.iter().filter(|order| order.successes == 2).count(), sequential.len() / 2);
}

macro_rules! tests {
    ($($name:ident: $scenario:expr;)*) => { $(#[test] fn $name() { $scenario })* };
}

tests! {
    both_releases_share_functions_on_redis: upgrade(Function, Rename, Before);
    both_releases_share_functions_on_postgres: upgrade(Function, Move, After);
    both_releases_share_a_fallback: upgrade(Function, Rename, Switched);
    both_releases_share_transactions: upgrade(Tx, Rename, Before);
    both_releases_share_transactions_with_a_fallback: upgrade(Tx, Rename, Switched);
    both_releases_share_a_stream: upgrade(Streams, Rename, Before);
    both_releases_share_http_routes: upgrade(Http(Layers::Routed), Rename, Before);
    both_releases_share_a_put_with_its_own_layer: upgrade(Http(Layers::NestedPut), Rename, Before);
    both_releases_share_http_without_a_route: upgrade(Http(Layers::Unrouted), Rename, Before);
    both_releases_share_http_with_nested_scopes: upgrade(Http(Layers::UserInTenant), Rename, Before);
    both_releases_share_http_with_an_inner_policy: upgrade(Http(Layers::CloneWithPolicy), Rename, Before);
    both_releases_share_uncompared_uploads: upgrade(Http(Layers::Uncompared), Rename, Before);
    both_releases_share_the_functions_behind_a_second_engine: upgrade(SecondEngine, Rename, Before);
    both_releases_share_the_keys_of_clients: upgrade(ClientKey, Rename, Before);
    both_releases_share_nested_calls: upgrade(Nested, Rename, Before);
    batches_share_a_table_with_the_previous_release: share_a_table();

    orders_run_once_in_every_phase_of_a_rename: migrate(Function, Rename);
    orders_run_once_in_every_phase_of_a_move: migrate(Function, Move);
    orders_run_once_in_every_phase_of_a_tx_rename: migrate(Tx, Rename);

    a_rename_without_overlap_repeats_orders: skip_overlap(Function, Rename);
    a_move_without_overlap_repeats_orders: skip_overlap(Function, Move);
    a_tx_rename_without_overlap_repeats_orders: skip_overlap(Tx, Rename);
}
