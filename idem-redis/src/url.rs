//! Parses URLs, and explains the usual mistakes in them. A URL may contain a password, so no message quotes one.

use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, RedisError};

use crate::error::BuildError;

/// The quotes that a value may have kept from an env file or a document.
pub(crate) const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

/// Parts of the names that other clients give to their TLS parameters.
const TLS_WORDS: [&str; 5] = ["ssl", "tls", "secure", "cert", "verify"];

const UNESCAPED: &str = "a Redis URL has an @ after a ? or #, so part of its credentials may have been taken for the \
    host; in a user or password, write ? as %3F and # as %23";
const NOT_ENCRYPTED: &str = "a Redis URL has a TLS parameter that is ignored, so the connection is not encrypted; \
    remove the parameter, and use the scheme rediss:// for TLS";
const IGNORED_DATABASE: &str = "a Redis URL has a database parameter that is ignored, because only its path selects \
    the database; remove the parameter, and migrate the records if you change the path";
const IGNORED_PARAMETER: &str = "a Redis URL has a parameter or fragment that is ignored; remove it, and put any \
    credentials before the host, as in redis://user:password@host";
const IGNORED_USER: &str = "a Redis URL has a user but no password, so the connection does not log in; write \
    redis://user:password@host, or redis://:password@host for the default user";

pub(crate) struct Url {
    pub(crate) info: ConnectionInfo,
    /// Set if the URL is valid, but probably does not mean what it was intended to.
    pub(crate) warning: Option<&'static str>,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, BuildError> {
        let info = text.into_connection_info().map_err(|error| diagnose(text.trim(), &error))?;
        Ok(Self { warning: warning(text, &info), info })
    }
}

/// Finds out why the client library has rejected `url`.
fn diagnose(url: &str, error: &RedisError) -> BuildError {
    if url.starts_with(QUOTES) || url.ends_with(QUOTES) {
        return BuildError::Quoted;
    }
    let Some((scheme, rest)) = url.split_once(':') else { return BuildError::Url };
    let has_tls = cfg!(any(feature = "tls-native-tls", feature = "tls-rustls"));
    if !has_tls && ["rediss", "valkeys"].iter().any(|name| scheme.eq_ignore_ascii_case(name)) {
        return BuildError::Tls;
    }
    let Some(rest) = rest.strip_prefix("//") else { return BuildError::Url };
    let address = rest.rsplit_once('@').map_or(rest, |(_, address)| address);
    if rest.contains("://") || address.contains(',') {
        BuildError::List
    } else if format!("{scheme}://{address}").into_connection_info().is_ok() {
        // The URL is valid without its credentials.
        BuildError::Unescaped
    } else if error.to_string().contains("wildcard") {
        BuildError::Wildcard
    } else {
        BuildError::Url
    }
}

/// Returns the most serious problem of a valid URL. The client library silently ignores the parts that it doesn't know.
fn warning(text: &str, info: &ConnectionInfo) -> Option<&'static str> {
    let url = redis::parse_redis_url(text)?;
    let is_unix = matches!(info.addr(), ConnectionAddr::Unix(_));
    let is_tls = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
    let honored: &[&str] = if is_unix { &["protocol", "db", "user", "pass"] } else { &["protocol"] };
    let names = url.query_pairs().map(|(name, _)| name).filter(|name| !honored.contains(&&**name));
    // With TLS, a fragment is either honored or rejected.
    let fragment = url.fragment().filter(|_| !is_tls);
    let ignored: Vec<_> = names.chain(fragment.map(Into::into)).map(|name| name.to_lowercase()).collect();
    let login = info.redis_settings();

    if !is_unix && url.query().into_iter().chain(fragment).any(|part| part.contains('@')) {
        Some(UNESCAPED)
    } else if !is_tls && ignored.iter().any(|name| TLS_WORDS.iter().any(|word| name.contains(word))) {
        Some(NOT_ENCRYPTED)
    } else if !is_unix && ignored.iter().any(|name| name == "db" || name == "database") {
        Some(IGNORED_DATABASE)
    } else if !ignored.is_empty() {
        Some(IGNORED_PARAMETER)
    } else if login.username().is_some() && login.password().is_none() {
        Some(IGNORED_USER)
    } else {
        None
    }
}
