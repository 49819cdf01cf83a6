//! Parses URLs, and explains the usual mistakes in them. A URL may contain a password, so no message quotes one.

use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, RedisError};

use crate::error::BuildError;

/// The quotes that a value may have kept from an env file or a document.
pub(crate) const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

/// Parts of the names that other clients give to their TLS parameters.
const TLS_WORDS: [&str; 6] = ["ssl", "tls", "secure", "cert", "verify", "encrypt"];
/// The values with which they turn TLS off.
const OFF: [&str; 7] = ["false", "0", "no", "off", "none", "disable", "disabled"];

const UNESCAPED: &str = "a Redis URL has an @ after a ? or #, so part of its credentials may have been taken for the \
    host; in a user or password, write ? as %3F and # as %23";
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
        Ok(Self { warning: check(text, &info)?, info })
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

/// What other clients make of a parameter that the client library silently ignores.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parameter {
    /// Turns TLS on or off.
    Tls(bool),
    /// Configures TLS, which suggests that its author expects encryption, whatever the value.
    TlsOption,
    /// Selects a database. `None` if the value is not a number.
    Database(Option<i64>),
    KeyPrefix,
    Other,
}

impl Parameter {
    fn parse(name: &str, value: &str) -> Self {
        // Clients spell the same name as `use_tls`, `useTLS` or `use-tls`.
        let name = name.to_lowercase().replace(['_', '-', '.'], "");
        let value = value.trim().to_lowercase();
        match name.as_str() {
            "ssl" | "usessl" | "enablessl" | "sslenabled" | "sslmode" | "tls" | "usetls" | "enabletls"
            | "tlsenabled" | "secure" | "encrypt" => Self::Tls(!OFF.contains(&value.as_str())),
            "scheme" => Self::Tls(["ssl", "tls", "rediss"].contains(&value.as_str())),
            // A name with an `@` is the rest of a password.
            _ if name.contains('@') => Self::Other,
            _ if TLS_WORDS.iter().any(|word| name.contains(word)) => Self::TlsOption,
            _ if value.is_empty() => Self::Other,
            "db" | "dbindex" | "database" | "defaultdatabase" | "select" => Self::Database(value.parse().ok()),
            "prefix" | "keyprefix" | "namespace" => Self::KeyPrefix,
            _ => Self::Other,
        }
    }
}

/// Fails if a parameter of a valid URL would be ignored at the cost of encryption or of separate records. Otherwise,
/// returns the URL's most serious problem.
fn check(text: &str, info: &ConnectionInfo) -> Result<Option<&'static str>, BuildError> {
    let Some(url) = redis::parse_redis_url(text) else { return Ok(None) };
    let is_unix = matches!(info.addr(), ConnectionAddr::Unix(_));
    let is_tls = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
    let login = info.redis_settings();
    let honored: &[&str] = if is_unix { &["protocol", "db", "user", "pass"] } else { &["protocol"] };
    let pairs = url.query_pairs().filter(|(name, _)| !honored.contains(&&**name));
    // With TLS, a fragment is either honored or rejected.
    let fragment = url.fragment().filter(|_| !is_tls);
    let mut ignored: Vec<_> = pairs.map(|(name, value)| Parameter::parse(&name, &value)).collect();
    ignored.extend(fragment.map(|name| Parameter::parse(name, "")));

    let has = |parameter| ignored.contains(&parameter);
    if !is_tls && (has(Parameter::Tls(true)) || (has(Parameter::TlsOption) && !has(Parameter::Tls(false)))) {
        return Err(BuildError::NotEncrypted);
    }
    // A parameter that agrees with the URL needs no warning either.
    ignored.retain(|parameter| ![Parameter::Tls(is_tls), Parameter::Database(Some(login.db()))].contains(parameter));
    if ignored.iter().any(|parameter| matches!(parameter, Parameter::Database(_) | Parameter::KeyPrefix)) {
        return Err(BuildError::Database);
    }
    Ok(if !is_unix && url.query().into_iter().chain(fragment).any(|part| part.contains('@')) {
        Some(UNESCAPED)
    } else if !ignored.is_empty() {
        Some(IGNORED_PARAMETER)
    } else if login.username().is_some() && login.password().is_none() {
        Some(IGNORED_USER)
    } else {
        None
    })
}
