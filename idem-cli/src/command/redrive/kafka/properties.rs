//! Parses a file of librdkafka properties. Any line may be part of a password, so errors never quote one.

use rdkafka::ClientConfig;

use crate::error::{Error, Exit};

/// The prefixes of settings that only Java clients have, and what to do instead.
const JAVA_SETTINGS: [(&[&str], &str); 3] = [
    (&["sasl.jaas.config"], "replace sasl.jaas.config with sasl.username and sasl.password"),
    (&["ssl.truststore."], "replace ssl.truststore.* with ssl.ca.location, a PEM file of the certificates"),
    (
        &["ssl.keystore.type", "ssl.keystore.key", "ssl.keystore.certificate.chain"],
        "replace ssl.keystore.* with the PEM files ssl.certificate.location and ssl.key.location, or keep only \
         ssl.keystore.location and ssl.keystore.password for a PKCS #12 file",
    ),
];

/// The settings of an application's consumer that don't apply to a redrive, and that could make it fail.
const UNUSED_SETTINGS: [&str; 19] = [
    // A redrive commits offsets of its own, starts at the oldest dead letter, and joins no group or transaction.
    "enable.auto.commit",
    "enable.auto.offset.store",
    "auto.commit.interval.ms",
    "auto.offset.reset",
    "partition.assignment.strategy",
    "transactional.id",
    // These tune the poll loop of Java's consumer.
    "max.poll.records",
    "fetch.max.wait.ms",
    "default.api.timeout.ms",
    // A redrive copies records without decoding them.
    "key.deserializer",
    "value.deserializer",
    "key.serializer",
    "value.serializer",
    "interceptor.classes",
    "specific.avro.reader",
    "schema.registry.url",
    "schema.registry.basic.auth.user.info",
    "basic.auth.credentials.source",
    "basic.auth.user.info",
];

/// Removes the settings that don't apply to a redrive, and returns their names.
pub(super) fn remove_unused(config: &mut ClientConfig) -> Vec<&'static str> {
    let unused: Vec<_> = UNUSED_SETTINGS.into_iter().filter(|name| config.get(name).is_some()).collect();
    for name in &unused {
        config.remove(name);
    }
    unused
}

pub(super) fn parse(text: &str) -> Result<ClientConfig, Error> {
    let text = text.replace("\r\n", "\n");
    let lines: Vec<_> = text.split(['\n', '\r']).map(str::trim).collect();
    reject_java_settings(&lines)?;
    let mut config = ClientConfig::new();
    // Java joins a line that ends with a backslash to the next. Here, the backslash belongs to the value.
    let mut follows_backslash = false;
    for (number, line) in (1..).zip(lines) {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let setting = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
        // The error for an invalid setting quotes its name, so pass one on only if that is clearly not a password.
        let is_quotable = |name| !follows_backslash && is_dotted_name(name);
        let Some((name, value)) = setting.filter(|(name, value)| is_quotable(name) || is_valid(name, value)) else {
            let problem = if follows_backslash {
                "continues the previous one; write each setting on one line"
            } else {
                "is not a valid librdkafka setting of the form name=value"
            };
            return Err(Exit::Usage.because(format!("--config: line {number} {problem}")));
        };
        config.set(name, value);
        follows_backslash = line.ends_with('\\');
    }
    Ok(config)
}

fn reject_java_settings(lines: &[&str]) -> Result<(), Error> {
    let is_present = |prefix: &&str| lines.iter().any(|line| line.starts_with(prefix));
    let found = JAVA_SETTINGS.iter().filter(|(prefixes, _)| prefixes.iter().any(is_present));
    let remedies: Vec<_> = found.map(|(_, remedy)| *remedy).collect();
    if remedies.is_empty() {
        return Ok(());
    }
    Err(Exit::Usage.because(format!("--config: expected librdkafka's settings, not Java's: {}", remedies.join("; "))))
}

fn is_dotted_name(name: &str) -> bool {
    name.contains('.') && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "._".contains(c))
}

fn is_valid(name: &str, value: &str) -> bool {
    ClientConfig::new().set(name, value).create_native_config().is_ok()
}
