//! Reads the headers of many records, without transferring their results.

use bytes::Bytes;
use idem_core::protocol::{self, InspectReply, Stored};
use idem_core::record::Record;
use redis::{Cmd, Value};

use crate::connection::Connection;
use crate::error::RequestError;
use crate::scripts;

/// The index of the last byte to read, as in `inspect.lua`.
const LAST_BYTE: &str = "76";

/// Inspects all `keys`. That takes one round trip if all of them hold finished records, and otherwise two.
///
/// Plain commands cost the server much less than a script, but they do not read a header and its TTL atomically. Only a
/// finished record's status is independent of its TTL, so `inspect.lua` decides all other cases.
pub(super) async fn inspect_all(connection: &Connection, keys: &[&[u8]]) -> Result<Vec<InspectReply>, RequestError> {
    let commands = keys.iter().flat_map(|key| [command("GETRANGE", key, &["0", LAST_BYTE]), command("PTTL", key, &[])]);
    let mut replies = connection.send_all(commands).await.into_iter();
    let finished: Vec<_> = keys.iter().map(|_| finished(replies.next()?, replies.next()?)).collect();

    let others: Vec<_> = keys.iter().zip(&finished).filter(|(_, reply)| reply.is_none()).map(|(key, _)| *key).collect();
    let scripted = if others.is_empty() { Vec::new() } else { scripts::inspect_all(connection, &others).await? };
    let mut scripted = scripted.into_iter();
    let all: Option<Vec<_>> = finished.into_iter().map(|reply| reply.or_else(|| scripted.next())).collect();
    all.ok_or_else(RequestError::unexpected_reply)
}

fn command(name: &str, key: &[u8], arguments: &[&str]) -> Cmd {
    let mut command = Cmd::with_capacity(2 + arguments.len(), key.len() + 16);
    command.arg(name).arg(key).arg(arguments);
    command
}

/// Returns the status of a finished record that has an expiry, or `None` for anything else.
fn finished(header: Result<Value, RequestError>, ttl: Result<Value, RequestError>) -> Option<InspectReply> {
    let (Ok(Value::BulkString(header)), Ok(Value::Int(ttl))) = (header, ttl) else { return None };
    let left = Some(u64::try_from(ttl).ok()?);
    let record = Record::from_bytes(&Bytes::from(header)).ok()?;
    record.state.kept().is_some().then(|| protocol::inspect(Some(Stored { record: &record, left })))
}
