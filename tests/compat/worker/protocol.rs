//! The lines of JSON between a test and a worker: one `Config`, then any number of `Batch`es, each followed by a `Report`.

use serde::{Deserialize, Serialize};

/// How orders reach the side effect.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Entry {
    Function,
    Tx,
    Streams,
    Http(Layers),
    /// A handler calls the function, and its layer has another engine than the current one.
    SecondEngine,
    /// A handler passes its request's key to the function.
    ClientKey,
    /// Another annotated function calls the function.
    Nested,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Layers {
    Routed,
    Unrouted,
    /// A `PUT` has a layer of its own inside the router's.
    NestedPut,
    UserInTenant,
    /// A permission check runs between the two layers.
    CloneWithPolicy,
    Uncompared,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Migration {
    /// From `pay` to `charge`.
    Rename,
    /// From Redis to Postgres.
    Move,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// Only the old location is configured.
    Before,
    /// New keys still go to the old location.
    Overlap,
    /// New keys go to the new location.
    Switched,
    /// Only the new location is configured.
    After,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) entry: Entry,
    pub(crate) migration: Migration,
    pub(crate) phase: Phase,
    pub(crate) redis: String,
    pub(crate) postgres: Option<String>,
    /// Whether to use `PostgresStore::group_commit`.
    pub(crate) group_commit: bool,
}

/// Orders to handle concurrently.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) orders: Vec<u32>,
    /// Whether each body returns an error.
    pub(crate) fails: bool,
    pub(crate) flaw: Option<Flaw>,
}

/// Why an HTTP request must get neither a run of its handler nor a stored response.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Flaw {
    NoPermission,
    BrokenUpload,
    /// The handler never returns, and the worker reports as soon as it has started.
    Hang,
    /// Another worker holds the key.
    Claimed,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The order and downstream key of each body that ran.
    pub(crate) attempts: Vec<(u32, String)>,
    /// The order and result of each successful call.
    pub(crate) receipts: Vec<(u32, String)>,
}
