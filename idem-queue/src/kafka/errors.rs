//! Classifies the errors that a consumer's poll returns.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

pub(super) fn is_fatal(error: &KafkaError) -> bool {
    matches!(
        error,
        KafkaError::MessageConsumptionFatal(_)
            | KafkaError::MessageConsumption(
                Code::Fatal
                    | Code::AutoOffsetReset
                    // librdkafka can skip a batch that it cannot decode, and committing a later offset would then lose
                    // that batch.
                    | Code::BadCompression
                    | Code::BadMessage
                    | Code::NotImplemented
            )
    )
}

/// Returns whether `error` reports a failed login, a missing permission or a missing topic. At startup, that means a
/// wrong configuration. Later it means a failed token refresh, a credential rotation or a broker with stale metadata,
/// and librdkafka keeps retrying.
pub(super) fn is_access_error(error: &KafkaError) -> bool {
    matches!(
        error,
        KafkaError::MessageConsumption(
            Code::Authentication
                | Code::TopicAuthorizationFailed
                | Code::GroupAuthorizationFailed
                | Code::UnknownTopicOrPartition
        )
    )
}
