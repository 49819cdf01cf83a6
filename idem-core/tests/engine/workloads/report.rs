//! Prints what happened to a key.

use std::error::Error as _;
use std::fmt::Write as _;
use std::time::Duration;

use idem_core::protocol::{ClaimReply, InspectReply, Status};
use idem_core::{Error, Identity};

use super::history::{Call, Ending, Exchange, History};
use super::store::{Reply, Request};

/// Returns the events of a key in order, one on each line.
pub(super) fn timeline(history: &History, identity: &Identity) -> String {
    let key = &history.keys[identity];
    let mut events: Vec<_> = history.calls_of(identity).flat_map(events_of_call).collect();
    events.extend(history.exchanges_of(identity).map(|exchange| (exchange.sent_at, describe_exchange(exchange))));
    events.extend(history.losses_of(identity).map(|loss| (loss.at, "a failover undoes the latest writes".to_owned())));
    let sheds = history.pool_waits.iter().filter(|wait| wait.is_shed && wait.identity == *identity);
    events.extend(sheds.map(|shed| (shed.period.end, format!("p{} sheds a request", shed.process))));
    events.extend(key.settlements.iter().map(|settlement| (settlement.period.start, format!("{settlement:?}"))));
    events.sort_by_key(|(at, _)| *at);

    let mut text = format!("  timeline of {}:\n", identity.text());
    for (at, event) in events {
        writeln!(text, "  {:>9.3} {event}", at.as_secs_f64()).expect("a string has room");
    }
    text
}

fn events_of_call(call: &Call) -> Vec<(Duration, String)> {
    let mut events = vec![(call.began, format!("begins: {:?}, arguments {}", call.role, call.arguments))];
    events.extend(call.lookup.as_ref().map(|lookup| (lookup.period.start, format!("recovers: {lookup:?}"))));
    events.extend(call.body.as_ref().map(|body| (body.period.start, format!("runs: {body:?}"))));
    events.extend(call.abandoned_at.map(|at| (at, "loses its caller".to_owned())));
    let ending = match &call.ending {
        Ending::Refused(error) => describe_error(error),
        other => format!("{other:?}"),
    };
    events.push((call.ended, format!("ends: {ending}")));
    events.into_iter().map(|(at, event)| (at, format!("p{} call {} {event}", call.process, call.index))).collect()
}

fn describe_error(error: &Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

fn describe_exchange(exchange: &Exchange) -> String {
    let sender = exchange.call.map_or_default(|call| format!(" call {call}"));
    let request = match &exchange.request {
        Request::Release(release) if release.fence.is_none() => "Withdraw".to_owned(),
        Request::Release(release) => format!("Release({:?})", release.given_up),
        other => format!("{other:?}").split('(').next().unwrap_or_default().to_owned(),
    };
    let fate = match (exchange.applied_at, &exchange.reply) {
        (Some(at), Some(Ok(reply))) => format!("{} at {:.3}", describe_reply(reply), at.as_secs_f64()),
        (Some(at), Some(Err(fault))) => format!("{fault:?} at {:.3}", at.as_secs_f64()),
        _ => "lost".to_owned(),
    };
    let receipt =
        exchange.received_at.map_or("not received".to_owned(), |at| format!("received at {:.3}", at.as_secs_f64()));
    format!("p{}{sender} sends {request} to server {}: {fate}, {receipt}", exchange.process, exchange.server)
}

fn describe_reply(reply: &Reply) -> String {
    let status = |reply: &InspectReply| if let InspectReply::Known(known) = reply { Some(known.status) } else { None };
    match reply {
        Reply::Claim(ClaimReply::Acquired(grant)) => format!("Acquired(attempt {}, {:?})", grant.attempt, grant.origin),
        Reply::Claim(ClaimReply::Replay(_)) => "Replay".to_owned(),
        Reply::Inspect(reply) => status(reply).map_or("absent", Status::as_str).to_owned(),
        Reply::Read(reading) => status(&reading.reply).map_or("absent", Status::as_str).to_owned(),
        other => format!("{other:?}"),
    }
}
