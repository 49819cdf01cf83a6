//! Calls the scripts, with a file for each protocol step: it writes the request to `KEYS` and `ARGV`, and reads the reply.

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
    ($verb:literal) => {
        std::sync::LazyLock::new(|| $crate::scripts::Script::new(include_str!(concat!("../../lua/", $verb, ".lua"))))
    };
}
use script;

struct Script {
    text: String,
    digest: String,
}

impl Script {
    fn new(verb: &str) -> Self {
        let text = verb.replace("-- include record.lua\n", include_str!("../lua/record.lua"));
        Self { digest: redis::Script::new(&text).get_hash().to_owned(), text }
    }

    /// Calls the script by its digest, or by its text if the server doesn't know it. `SCRIPT LOAD` wouldn't help, because the server
    /// may forget the script again. `room` is about how many bytes the arguments take.
    async fn call(
        &self,
        route: &mut Route<'_>,
        key: &str,
        room: usize,
        arguments: impl Fn(&mut Cmd) + Sync,
    ) -> Result<WordReply, RequestError> {
        let command = |name: &str, script: &str| {
            let mut command = Cmd::with_capacity(12, script.len() + key.len() + room + 192);
            command.arg(name).arg(script).arg(1).arg(key);
            arguments(&mut command);
            command
        };
        let answer = match route.send(|| command("EVALSHA", &self.digest)).await {
            Err(RequestError::Word("NOSCRIPT")) => route.send(|| command("EVAL", &self.text)).await,
            answer => answer,
        };
        WordReply::read(answer)
    }
}

/// A script's reply: a word, and sometimes a value.
struct WordReply {
    word: Vec<u8>,
    value: Option<Value>,
}

impl WordReply {
    fn read(answer: Result<Value, RequestError>) -> Result<Self, RequestError> {
        match answer {
            Ok(Value::BulkString(word)) => Ok(Self { word, value: None }),
            Ok(Value::Array(parts)) => match <[Value; 2]>::try_from(parts) {
                Ok([Value::BulkString(word), value]) => Ok(Self { word, value: Some(value) }),
                _ => Err(RequestError::undeclared()),
            },
            Ok(_) => Err(RequestError::undeclared()),
            // If the key has another type, the server itself answers.
            Err(RequestError::Word("WRONGTYPE")) => {
                Ok(Self { word: b"corrupt".to_vec(), value: Some(Value::BulkString(FOREIGN_TYPE.into())) })
            }
            Err(trouble) => Err(trouble),
        }
    }

    /// All words are UTF-8, and none is empty.
    fn parts(&self) -> (&str, Option<&Value>) {
        (std::str::from_utf8(&self.word).unwrap_or_default(), self.value.as_ref())
    }
}

const FOREIGN_TYPE: &str = "foreign_type";

/// The reply that all scripts share: why a record is corrupt.
fn corrupt(reply: (&str, Option<&Value>)) -> Result<Corrupt, RequestError> {
    match reply {
        ("corrupt", Some(Value::BulkString(what))) => match &what[..] {
            b"unreadable" => Ok(Corrupt::Unreadable),
            b"unknown_version" => Ok(Corrupt::UnknownVersion),
            b"unknown_scheme" => Ok(Corrupt::UnknownScheme),
            b"no_expiry" => Ok(Corrupt::NoExpiry),
            b"fence_limit" => Ok(Corrupt::FenceLimit),
            other if other == FOREIGN_TYPE.as_bytes() => Ok(Corrupt::ForeignType),
            _ => Err(RequestError::undeclared()),
        },
        _ => Err(RequestError::undeclared()),
    }
}

/// How long an unknown outcome is remembered, in milliseconds, if an ordinary record is remembered for `ttl`.
fn unknown_ttl(ttl: u64) -> u64 {
    ttl.max(UNKNOWN_TTL)
}
