//! Asks a server whether it may have lost records in a way that leaves connections open.

use std::time::Instant;

use super::connector::{Connector, info_commands};
use super::multiplexed::Connection;
use crate::error::RequestError;
use crate::flushes::{Census, Flush, SECTIONS};
use crate::incidents;
use crate::info::{Info, text};

pub(super) async fn check_for_incidents(connector: &Connector, connection: &Connection) {
    if connection.info().field("run_id").is_none() {
        return;
    }
    let mut commands = Vec::from(info_commands());
    let required = commands.len();
    if connection.has_census() {
        commands.extend(SECTIONS.map(|section| redis::cmd("INFO").arg(section).take()));
    }
    let requested = Instant::now();
    // Send the commands together, so that no key is removed between the counters and the sizes.
    let replies = connection.send_adjacent(commands).await;
    let mut sections = replies.into_iter().map(|reply| reply.map(text));
    let Ok(mut info) = sections.by_ref().take(required).collect::<Result<String, _>>().map(Info) else { return };
    let incidents = &connector.deployment.incidents;
    let address = connector.endpoint.address();
    incidents.observe(address.clone(), &info);

    match sections.collect::<Result<String, RequestError>>() {
        Ok(sections) => info.0.push_str(&sections),
        Err(error) if error.is_denied() => return connection.disable_census(),
        Err(_) => return,
    }
    let Some(census) = Census::parse(&info, requested) else { return };
    let is_flushed = match incidents.compare(address, census) {
        None => false,
        Some(Flush::All) => true,
        Some(Flush::Databases(hit)) => database(connector, connection).await.is_some_and(|own| hit.contains(&own)),
    };
    if is_flushed {
        incidents::count("flush");
    }
}

/// Returns the number of the database that holds the records. A pool hides it, so only the server can tell.
async fn database(connector: &Connector, connection: &Connection) -> Option<i64> {
    if let Some(database) = connector.endpoint.database() {
        return Some(database);
    }
    let client = text(connection.send(redis::cmd("CLIENT").arg("INFO").take()).await.ok()?);
    client.split_whitespace().find_map(|field| field.strip_prefix("db="))?.parse().ok()
}
