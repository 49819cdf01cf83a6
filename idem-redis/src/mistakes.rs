//! Configuration mistakes that a server's reply reveals. They are not outages, so they never cause a call to run
//! unprotected.

pub(crate) const ONLY_DATABASE_0: &str = "this cluster only has database 0; remove the database number from the URL";
pub(crate) const NO_SUCH_DATABASE: &str = "the database number in the URL is out of range";
pub(crate) const NOT_A_SENTINEL: &str = "the server is not a sentinel; check its port";
pub(crate) const IS_A_SENTINEL: &str =
    "the server is a sentinel; list it among the sentinels of RedisStore::from_sentinels";
pub(crate) const NOT_A_CLUSTER: &str = "expected a cluster node, but the server is not in cluster mode";
pub(crate) const IS_A_CLUSTER: &str = "the sentinels name a cluster node as the primary";
pub(crate) const UNKNOWN_PRIMARY: &str = "unknown primary name; the URL's host must match `sentinel monitor`";
pub(crate) const HOOK_REJECTED: &str = "the server rejected a command of the pool's post_create hook";
