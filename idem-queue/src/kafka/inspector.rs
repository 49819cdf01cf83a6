//! Reads the state of topics and groups without joining a group or creating anything. Every request blocks.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::metadata::MetadataTopic;
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};

use super::context::Context;
use super::errors::{is_access_error, is_fatal};
use super::settings;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between attempts, and the shortest timeout of one attempt. The broker's refusal of a request often
/// arrives only as a client event, and events are handled between attempts, so a single long attempt would report it
/// late.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Inspector<C: ClientContext + 'static> {
    pub(super) client: BaseConsumer<Context<C>>,
    config: ClientConfig,
    context: Arc<C>,
    timeout: Duration,
}

impl<C: ClientContext + 'static> Inspector<C> {
    pub(super) fn new(config: &ClientConfig, context: &Arc<C>, group: Option<&str>) -> KafkaResult<Self> {
        let mut config = config.clone();
        config
            .remove("group.id")
            .remove("group.instance.id")
            .set("allow.auto.create.topics", "false")
            .set("auto.offset.reset", "earliest")
            .set("enable.auto.commit", "false")
            .set("enable.partition.eof", "true")
            // Keep fetches short. A fetch at the end of a partition waits for new records, and delays every other
            // request.
            .set("fetch.wait.max.ms", "10");
        if let Some(group) = group {
            config.set("group.id", group);
        }
        let client: BaseConsumer<_> = config.create_with_context(Context::new(context))?;
        let inspector = Self { client, config, context: Arc::clone(context), timeout: REQUEST_TIMEOUT };
        // Serve the OAuth callback, without which the client cannot connect.
        inspector.serve_events()?;
        Ok(inspector)
    }

    /// Sets how long each request is repeated.
    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(super) fn for_group(&self, group: &str) -> KafkaResult<Self> {
        Self::new(&self.config, &self.context, Some(group))
    }

    /// Returns the number of partitions, and fails if the topic is missing or forbidden.
    pub(super) fn partitions(&self, topic: &str) -> KafkaResult<i32> {
        let metadata = self.request(|timeout| self.client.fetch_metadata(Some(topic), timeout))?;
        if let Some(error) = metadata.topics().iter().find_map(MetadataTopic::error) {
            return Err(KafkaError::MetadataFetch(error.into()));
        }
        Ok(metadata.topics().iter().flat_map(MetadataTopic::partitions).map(|found| found.id() + 1).max().unwrap_or(0))
    }

    /// Returns the offset after a partition's last record.
    pub(super) fn end(&self, topic: &str, partition: i32) -> KafkaResult<i64> {
        Ok(self.request(|timeout| self.client.fetch_watermarks(topic, partition, timeout))?.1)
    }

    /// Returns the group's offset for each partition.
    pub(super) fn committed(&self, topic: &str, partitions: i32) -> KafkaResult<Vec<Option<i64>>> {
        let mut list = TopicPartitionList::new();
        list.add_partition_range(topic, 0, partitions - 1);
        let offset = |offset| if let Offset::Offset(offset) = offset { Some(offset) } else { None };
        self.request(|timeout| {
            let list = self.client.committed_offsets(list.clone(), timeout)?;
            list.elements().iter().map(|element| element.error().map(|()| offset(element.offset()))).collect()
        })
    }

    /// Returns whether `topic` is compacted, or `None` if the broker does not say, usually because the user lacks the
    /// `DescribeConfigs` permission.
    pub(super) async fn is_compacted(&self, topic: &str) -> Option<bool> {
        let admin: AdminClient<_> = self.config.create_with_context(Context::new(&self.context)).ok()?;
        let options = AdminOptions::new().request_timeout(Some(DESCRIBE_TIMEOUT));
        let described = admin.describe_configs(&[ResourceSpecifier::Topic(topic)], &options).await;
        // rdkafka reports a denied request as a topic without settings.
        Some(described.ok()?.pop()?.ok()?.get("cleanup.policy")?.value.as_ref()?.contains("compact"))
    }

    /// Repeats a request until it succeeds or is refused, because a leader or the group's coordinator may be moving.
    fn request<T>(&self, request: impl Fn(Duration) -> KafkaResult<T>) -> KafkaResult<T> {
        let start = Instant::now();
        loop {
            let attempted_at = Instant::now();
            let remaining = self.timeout.saturating_sub(start.elapsed());
            let result = request(start.elapsed().min(remaining).max(RETRY_INTERVAL));
            if result.as_ref().err().is_none_or(is_refusal) || start.elapsed() >= self.timeout {
                return result;
            }
            thread::sleep(RETRY_INTERVAL.saturating_sub(attempted_at.elapsed()));
            self.serve_events()?;
        }
    }

    /// Handles the pending events, and fails on one that no retry can fix. This discards any fetched records.
    fn serve_events(&self) -> KafkaResult<()> {
        while let Some(event) = self.client.poll(Duration::from_millis(10)) {
            match event {
                Err(error) if self.is_final(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether an error from a poll ends the request.
    pub(super) fn is_final(&self, error: &KafkaError) -> bool {
        // An outage of the OAuth token endpoint looks the same as wrong credentials.
        let is_login = error.rdkafka_error_code() == Some(RDKafkaErrorCode::Authentication);
        is_fatal(error) || (is_access_error(error) && !(is_login && settings::uses_oauth(&self.config)))
    }
}

/// Returns whether the broker has replied that a topic or group is missing or forbidden.
pub(super) fn is_refusal(error: &KafkaError) -> bool {
    use RDKafkaErrorCode as Code;
    matches!(
        error.rdkafka_error_code(),
        Some(Code::TopicAuthorizationFailed | Code::GroupAuthorizationFailed | Code::UnknownTopicOrPartition)
    )
}
