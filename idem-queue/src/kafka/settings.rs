//! Adds the adapter's defaults, and rejects settings that would lose records or never commit them.

use rdkafka::ClientConfig;
use rdkafka::config::NativeClientConfig;

use crate::error::{QueueError, require};

const MESSAGE_TIMEOUT: &[&str] = &["message.timeout.ms", "delivery.timeout.ms"];

pub(super) fn for_source(config: &ClientConfig) -> Result<ClientConfig, QueueError> {
    require(config.get("group.id").is_some_and(|group| !group.is_empty()), "`group.id` is required")?;
    let (config, native) = with_defaults(
        config,
        &[
            (&["enable.auto.offset.store"], "false"),
            (&["auto.offset.reset"], "earliest"),
            // By default, fetching stops for a second whenever the prefetch queue is full.
            (&["fetch.queue.backoff.ms"], "10"),
            (MESSAGE_TIMEOUT, "30000"),
        ],
    )?;
    require(
        has_value(&native, "enable.auto.offset.store", "false"),
        "`enable.auto.offset.store` must be false, or unhandled records are committed",
    )?;
    require(
        has_value(&native, "enable.auto.commit", "true"),
        "`enable.auto.commit` must be true; only handled records are committed",
    )?;
    require(
        config.get("auto.commit.interval.ms").is_none_or(|millis| millis.trim().parse() != Ok(0_u32)),
        "`auto.commit.interval.ms` must be positive, or offsets are not committed while the consumer runs",
    )?;
    Ok(config)
}

pub(super) fn for_publisher(config: &ClientConfig) -> Result<ClientConfig, QueueError> {
    Ok(with_defaults(config, &[(&["enable.idempotence"], "true"), (MESSAGE_TIMEOUT, "9000")])?.0)
}

/// Returns whether a partition without a committed offset starts at its first record.
pub(super) fn starts_at_beginning(config: &ClientConfig) -> bool {
    let names = ["earliest", "smallest", "beginning"];
    config.get("auto.offset.reset").is_some_and(|reset| names.iter().any(|name| reset.eq_ignore_ascii_case(name)))
}

pub(super) fn uses_oauth(config: &ClientConfig) -> bool {
    ["sasl.mechanism", "sasl.mechanisms"].iter().any(|name| config.get(name) == Some("OAUTHBEARER"))
}

/// Returns whether the group uses the protocol of KIP-848.
pub(super) fn uses_consumer_protocol(config: &ClientConfig) -> bool {
    config.get("group.protocol").is_some_and(|protocol| protocol.eq_ignore_ascii_case("consumer"))
}

fn with_defaults(
    config: &ClientConfig,
    defaults: &[(&[&str], &str)],
) -> Result<(ClientConfig, NativeClientConfig), QueueError> {
    let mut config = config.clone();
    for &(aliases, value) in defaults {
        if aliases.iter().all(|name| config.get(name).is_none()) {
            config.set(aliases[0], value);
        }
    }
    // Build the native configuration, so that settings can be checked after librdkafka has normalized their aliases and
    // spellings. Don't pass on its error, which includes the rejected value and could reveal a password.
    let native = config.create_native_config().map_err(|error| match error {
        rdkafka::error::KafkaError::ClientConfig(_, _, name, _) => QueueError::client(format!(
            "the Kafka setting {name:?} is unknown, unsupported by this build, or has an invalid value"
        )),
        _ => QueueError::Config("a Kafka setting contains a NUL byte"),
    })?;
    require(
        config.get("transactional.id").is_none(),
        "`transactional.id` must not be set, or records cannot be written",
    )?;
    require(has_value(&native, "request.required.acks", "-1"), "`acks` must be `all`, or records can be lost")?;
    Ok((config, native))
}

fn has_value(native: &NativeClientConfig, name: &str, expected: &str) -> bool {
    native.get(name).is_ok_and(|value| value.trim_end_matches('\0') == expected)
}
