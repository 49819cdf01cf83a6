//! Shows when a failover excuses a provider key that stays the same after a rejection.

use std::time::Duration;

use idem_core::record::Token;

use super::super::draw;
use super::super::history::{BodyExit, History, Key, Settlement, Verdict};
use super::super::process::Simulation;
use super::super::service::Service;
use super::payments::{mark_of, uses_a_fresh_key};
use super::planted::{REPLICATED, loss};
use super::{Ruling, Run, broken};

const MILLISECOND: Duration = Duration::from_millis(1);

/// The call whose attempt the failover undoes.
const LOST_CALL: usize = 145;
/// The call that sends the same provider key.
const NEXT_CALL: usize = 181;

type Falsification = fn(&mut Service, &mut History);

/// Runs a service in which an order's first attempt is rejected, and its second one fails under a new provider key. A
/// failover then brings the first attempt back, but the counter is on the other shard and survives. The job rejects the
/// first attempt again, and the third one sends the key of the second.
fn simulate_with_lost_mark() -> (Service, History) {
    let service = draw::service(72_243_448);
    (service.clone(), Simulation::run(service).history)
}

/// Like [`simulate_with_lost_mark`], but as if the mark of the second failure had been on the other shard too.
fn simulate() -> (Service, History) {
    let (service, mut history) = simulate_with_lost_mark();
    let mark = mark_of(&history.calls[LOST_CALL]);
    history.key_mut(&mark).versions.retain(|version| version.exchange.is_some());
    (service, history)
}

fn ruling(service: &Service, history: &History) -> Ruling {
    uses_a_fresh_key(&Run::new(service, history), &history.calls[NEXT_CALL])
}

fn order(history: &mut History) -> &mut Key {
    let identity = history.calls[LOST_CALL].identity.clone();
    history.key_mut(&identity)
}

fn lost_token(history: &History) -> Option<Token> {
    history.exchanges.iter().find(|exchange| exchange.call == Some(LOST_CALL))?.request.token()
}

/// Returns the position of the failover among the versions of the order's record.
fn position_of_loss(order: &Key) -> usize {
    order.versions.iter().position(|version| version.exchange.is_none()).expect("the failover has lost a write")
}

#[test]
fn a_provider_key_may_be_reused_if_the_store_has_lost_its_mark() {
    let (service, history) = simulate_with_lost_mark();
    assert_eq!(ruling(&service, &history), Ruling::Excused("the store missed or lost the mark"));
}

#[test]
fn a_provider_key_may_be_reused_if_the_store_has_lost_its_attempt() {
    let (service, history) = simulate();
    assert_eq!(ruling(&service, &history), Ruling::Excused("the store lost the attempt"));
    assert_eq!(broken(&Run::new(&service, &history)), Vec::<String>::new());
}

#[test]
fn a_reused_provider_key_is_reported_unless_the_history_shows_that_loss() {
    let falsifications: [Falsification; 8] = [
        // The failover has lost no write of this order, or only one in another store.
        |_, history| order(history).versions.retain(|version| version.exchange.is_some()),
        |_, history| loss(&mut order(history).versions).server += 1,
        // It has left the claim in place, and lost only the outcome.
        |_, history| loss(&mut order(history).versions).owner = lost_token(history),
        // It has left another owner's write in place that followed the claim.
        |_, history| {
            let order = order(history);
            let position = position_of_loss(order);
            order.versions[position - 1].owner = order.versions[position].owner;
        },
        // The owner has restored its record.
        |_, history| {
            let token = lost_token(history);
            let order = order(history);
            let position = position_of_loss(order);
            order.versions[position + 1].owner = token;
        },
        // The attempt was also rejected before the failover, and that finding has survived.
        |_, history| {
            let at = loss(&mut order(history).versions).at.saturating_sub(MILLISECOND);
            let rejection = Settlement { period: at..at, verdict: Verdict::Rejected, is_confirmed: true };
            order(history).settlements.push(rejection);
        },
        // A decline advances the counter, whatever becomes of the order's record.
        |_, history| history.calls[LOST_CALL].body.as_mut().expect("it has run").exit = BodyExit::Rejected,
        // A durability level should have protected the claim.
        |service, _| service.operations[0].settings.push(REPLICATED),
    ];
    for (index, falsify) in falsifications.into_iter().enumerate() {
        let (mut service, mut history) = simulate();
        falsify(&mut service, &mut history);
        assert_eq!(ruling(&service, &history), Ruling::Broken, "falsification {index}");
    }
}
