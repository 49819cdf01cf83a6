//! Calls the Lua scripts. Each protocol step has a submodule, which encodes the request as `KEYS` and `ARGV` and parses
//! the reply.

mod amend;
mod claim;
mod complete;
mod confirm;
mod inspect;
mod release;
mod renew;
mod resolve;

use idem_core::protocol::UNKNOWN_TTL;
use idem_core::record::Corrupt;
use redis::{Cmd, Value};

use crate::error::RequestError;
use crate::topology::Route;

pub(crate) use amend::amend;
pub(crate) use claim::claim;
pub(crate) use complete::complete;
pub(crate) use confirm::confirm;
pub(crate) use inspect::inspect_all;
pub(crate) use release::release;
pub(crate) use renew::renew;
pub(crate) use resolve::resolve;

/// The script of a protocol step.
macro_rules! script {
    ($step:literal) => {
        std::sync::LazyLock::new(|| $crate::scripts::Script::new(include_str!(concat!("../../lua/", $step, ".lua"))))
    };
}
use script;

struct Script {
    source: String,
    digest: String,
}

impl Script {
    fn new(source: &str) -> Self {
        let source = source.replace("-- include record.lua\n", include_str!("../lua/record.lua"));
        Self { digest: redis::Script::new(&source).get_hash().to_owned(), source }
    }

    /// Calls the script by its digest, or by its text if the server doesn't know it. `SCRIPT LOAD` wouldn't help,
    /// because the server may lose the script again. `size_hint` is the approximate size of the arguments in bytes.
    async fn call(
        &self,
        route: &mut Route<'_>,
        key: &str,
        size_hint: usize,
        arguments: impl Fn(&mut Cmd) + Sync,
    ) -> Result<ScriptReply, RequestError> {
        let command = |name: &str, script: &str| {
            let mut command = Cmd::with_capacity(12, script.len() + key.len() + size_hint + 192);
            command.arg(name).arg(script).arg(1).arg(key);
            arguments(&mut command);
            command
        };
        let reply = match route.send(|| command("EVALSHA", &self.digest)).await {
            Err(RequestError::Code("NOSCRIPT")) => route.send(|| command("EVAL", &self.source)).await,
            reply => reply,
        };
        ScriptReply::parse(reply)
    }
}

/// A script's reply: a status word, such as `acquired`, and an optional value.
struct ScriptReply {
    status: Vec<u8>,
    value: Option<Value>,
}

impl ScriptReply {
    fn parse(reply: Result<Value, RequestError>) -> Result<Self, RequestError> {
        match reply {
            Ok(Value::BulkString(status)) => Ok(Self { status, value: None }),
            Ok(Value::Array(parts)) => match <[Value; 2]>::try_from(parts) {
                Ok([Value::BulkString(status), value]) => Ok(Self { status, value: Some(value) }),
                _ => Err(RequestError::unexpected_reply()),
            },
            Ok(_) => Err(RequestError::unexpected_reply()),
            // If the key has another type, the script fails with the server's own error instead of returning a status
            // word.
            Err(RequestError::Code("WRONGTYPE")) => {
                Ok(Self { status: b"corrupt".to_vec(), value: Some(Value::BulkString(FOREIGN_TYPE.into())) })
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the status word and the value. A word that is not UTF-8 becomes empty, which matches no valid reply.
    fn parts(&self) -> (&str, Option<&Value>) {
        (std::str::from_utf8(&self.status).unwrap_or_default(), self.value.as_ref())
    }
}

const FOREIGN_TYPE: &str = "foreign_type";

/// Parses the `corrupt` reply, which every script can return, into the reason why the record is corrupt.
fn corrupt(reply: (&str, Option<&Value>)) -> Result<Corrupt, RequestError> {
    match reply {
        ("corrupt", Some(Value::BulkString(reason))) => match &reason[..] {
            b"unreadable" => Ok(Corrupt::Unreadable),
            b"unknown_version" => Ok(Corrupt::UnknownVersion),
            b"unknown_scheme" => Ok(Corrupt::UnknownScheme),
            b"no_expiry" => Ok(Corrupt::NoExpiry),
            b"fence_limit" => Ok(Corrupt::FenceLimit),
            other if other == FOREIGN_TYPE.as_bytes() => Ok(Corrupt::ForeignType),
            _ => Err(RequestError::unexpected_reply()),
        },
        _ => Err(RequestError::unexpected_reply()),
    }
}

/// Returns the TTL of an unknown outcome in milliseconds, given the `ttl` of an ordinary record.
fn unknown_ttl(ttl: u64) -> u64 {
    ttl.max(UNKNOWN_TTL)
}
