//! Calls `inspect.lua`, with which listings read the records that are not finished.

use std::sync::LazyLock;

use bytes::Bytes;
use idem_core::protocol::{self, InspectReply, Reading, Stored};
use idem_core::record::Record;
use redis::{Cmd, Value};

use super::{Script, ScriptReply, corrupt, script};
use crate::connection::Connection;
use crate::error::RequestError;

/// Unlike the other scripts, this one only reads a record's header and does not interpret it.
static INSPECT: LazyLock<Script> = script!("inspect");

/// Inspects all `keys` in one round trip.
pub(crate) async fn inspect_all(connection: &Connection, keys: &[&[u8]]) -> Result<Vec<InspectReply>, RequestError> {
    let commands = keys.iter().enumerate().map(|(index, key)| {
        // The first command sends the script's text, so that the others can refer to it by its digest.
        let (name, script) = if index == 0 { ("EVAL", &INSPECT.source[..]) } else { ("EVALSHA", &INSPECT.digest[..]) };
        let mut command = Cmd::with_capacity(4, script.len() + key.len() + 16);
        command.arg(name).arg(script).arg(1).arg(key);
        command
    });
    let parse = |reply| match reply {
        // The key has moved, possibly to a node that was already scanned.
        Err(RequestError::Redirected(_)) => Err(RequestError::topology_changed()),
        reply => Ok(parse_reading(&ScriptReply::parse(reply)?)?.reply),
    };
    connection.send_all(commands).await.into_iter().map(parse).collect()
}

fn parse_reading(reply: &ScriptReply) -> Result<Reading, RequestError> {
    Ok(match reply.parts() {
        ("found", Some(Value::Array(found))) => match &found[..] {
            [Value::BulkString(header), Value::Int(ttl)] => read_header(header, *ttl),
            _ => return Err(RequestError::unexpected_reply()),
        },
        ("absent", None) => protocol::read(None),
        other => corrupt(other)?.into(),
    })
}

fn read_header(header: &[u8], ttl: i64) -> Reading {
    let ttl = u64::try_from(ttl).ok();
    match Record::from_bytes(&Bytes::copy_from_slice(header)) {
        Ok(record) => protocol::read(Some(Stored { record: &record, left: ttl })),
        Err(corrupt) => corrupt.into(),
    }
}
