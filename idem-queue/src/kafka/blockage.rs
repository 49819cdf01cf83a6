//! Reports a record whose retries hold up its partition.

use std::time::Duration;

use idem_core::metrics::oldest::Running;
use tokio::time::Instant;

use crate::ages::oldest_handler;

/// How long a partition is blocked before the first warning. Conflicts and short outages end sooner than this.
const FIRST_WARNING: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// A partition that is blocked by a retried record. It counts as one running handler, so the alert for stuck handlers
/// covers it.
pub(super) struct Blockage {
    _running: Running,
    since: Instant,
    next_warning: Instant,
}

impl Blockage {
    pub(super) fn new(queue: &str) -> Self {
        let since = Instant::now();
        Self { _running: oldest_handler(queue).register(since), since, next_warning: since + FIRST_WARNING }
    }

    /// Logs a warning if one is due.
    pub(super) fn warn(&mut self, queue: &str, topic: &str, partition: i32, offset: i64) {
        if self.next_warning <= Instant::now() {
            self.next_warning = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(
                queue,
                topic,
                partition,
                offset,
                seconds = self.since.elapsed().as_secs(),
                "a record that is being retried blocks its Kafka partition"
            );
        }
    }
}
