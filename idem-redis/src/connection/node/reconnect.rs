//! Replaces a working connection, to find out whether its address has moved to another server.
//!
//! The new connection opens before the old one closes, because a server at `maxclients` would not accept another.

use std::sync::{Arc, Weak};
use std::time::Instant;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use idem_core::timing::SILENCE_LIMIT;
use tokio::runtime::Handle;

use super::{ByRuntime, Connection, Connector, Health, Purpose, SlotState, lock, open};

/// An attempt to replace a connection, which concurrent callers share.
pub(super) struct Reconnect {
    began: Instant,
    has_replaced: Shared<BoxFuture<'static, bool>>,
}

/// See [`Node::reconnect`](super::Node::reconnect).
pub(super) async fn reconnect(by_runtime: &Arc<ByRuntime>, connector: &Connector, since: Instant) -> bool {
    match join_or_start(by_runtime, connector, since) {
        Some(has_replaced) => has_replaced.await,
        None => false,
    }
}

/// Returns an attempt that began after `since`, which may have failed already, or `None` if there is no need for one.
fn join_or_start(
    by_runtime: &Arc<ByRuntime>,
    connector: &Connector,
    since: Instant,
) -> Option<Shared<BoxFuture<'static, bool>>> {
    let runtime = Handle::current().id();
    let connections = Arc::clone(&lock(by_runtime).iter().find(|(id, _)| *id == runtime)?.1);
    let slot = &connections.slots[Purpose::Calls as usize].0;
    let SlotState::Open { connection, reconnect, .. } = &mut *lock(slot) else { return None };
    if !connection.is_older_than(since) {
        return None;
    }
    if let Some(recent) = reconnect.as_ref().filter(|attempt| attempt.began >= since) {
        return Some(recent.has_replaced.clone());
    }

    let began = Instant::now();
    let health = Health::new(connections.generation.clone(), SILENCE_LIMIT);
    let (slot, connector, by_runtime) = (Arc::clone(slot), connector.clone(), Arc::downgrade(by_runtime));
    let task = tokio::spawn(async move {
        let Ok(connection) = open(&connector, health).await else { return false };
        let has_moved = {
            let state = &mut *lock(&slot);
            // The old connection may have broken meanwhile, or a later attempt may have begun.
            let SlotState::Open { connection: old, reconnect: Some(latest), .. } = state else { return false };
            if latest.began != began {
                return false;
            }
            let has_moved = old.process_id() != connection.process_id();
            *state = SlotState::Open { connection: connection.clone(), replaced_at: None, reconnect: None };
            has_moved
        };
        if has_moved {
            close_others(&by_runtime, &connection);
        }
        true
    });
    let has_replaced = task.map(Result::unwrap_or_default).boxed().shared();
    *reconnect = Some(Reconnect { began, has_replaced: has_replaced.clone() });
    Some(has_replaced)
}

/// Closes each connection that does not lead to the server of `current`. Leases would otherwise still be renewed on the
/// old primary.
fn close_others(by_runtime: &Weak<ByRuntime>, current: &Connection) {
    let Some(by_runtime) = by_runtime.upgrade() else { return };
    for slot in lock(&by_runtime).iter().flat_map(|(_, connections)| &connections.slots) {
        let state = &mut *lock(&slot.0);
        if matches!(state, SlotState::Open { connection, .. } if connection.process_id() != current.process_id()) {
            *state = SlotState::None;
        }
    }
}
