//! Asks a server whether it may have lost records in a way that leaves connections open, and whether it evicts them.

use std::time::Duration;

use redis::Value;

use super::connector::{Connector, info_command, info_commands};
use super::multiplexed::Connection;
use crate::error::RequestError;
use crate::flushes::Presence;
use crate::incidents;
use crate::info::{Info, text};
use crate::keyspace::NO_KEY;

pub(super) async fn check_for_incidents(connector: &Connector, connection: &Connection) {
    if connection.info().field("run_id").is_none() {
        return;
    }
    let poll = connector.flushes.begin_poll();
    let mut commands = Vec::from(info_commands());
    let required = commands.len();
    if connection.has_commandstats() {
        commands.push(info_command("commandstats"));
        commands.extend(poll.keys().map(|key| redis::cmd("PTTL").arg(key).take()));
    }
    // Send the commands together, so that no flush comes between the counters and the witnesses.
    let mut replies = connection.send_adjacent(commands).await.into_iter();
    let sections = replies.by_ref().take(required).map(|reply| reply.map(text));
    let Ok(mut info) = sections.collect::<Result<String, _>>().map(Info) else { return };
    connector.deployment.incidents.observe(connector.endpoint.address(), &info);

    match replies.next() {
        Some(Ok(commandstats)) => info.0.push_str(&text(commandstats)),
        Some(Err(error)) if error.is_denied() => return connection.disable_commandstats(),
        _ => return,
    }
    let found: Vec<_> = replies.map(|reply| presence(&reply)).collect();
    if connector.flushes.end_poll(&poll, &info, &found) {
        incidents::count("flush");
    }
}

/// Returns whether the server evicts records. If it does not reply, its previous reply stands.
pub(super) async fn check_eviction(connector: &Connector, connection: &Connection) -> bool {
    let memory = match connection.send(info_command("memory")).await {
        Ok(reply) => Info(text(reply)),
        Err(error) if error.is_denied() => Info::default(),
        Err(_) => return connection.evicts(),
    };
    connector.warn_of_eviction(&memory);
    connection.set_evicts(memory.evicts());
    memory.evicts()
}

/// Interprets the reply to `PTTL`.
fn presence(reply: &Result<Value, RequestError>) -> Presence {
    match reply {
        Ok(Value::Int(NO_KEY)) => Presence::Absent,
        Ok(Value::Int(millis @ 0..)) => Presence::Present(Duration::from_millis(millis.unsigned_abs())),
        _ => Presence::Unknown,
    }
}
