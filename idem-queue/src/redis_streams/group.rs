//! Sends one consumer's requests, and keeps its settlements until Redis has confirmed them.

use std::mem;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use idem_core::store::unique_id;
use redis::aio::ConnectionLike;
use redis::{Cmd, FromRedisValue, Script, ToRedisArgs, cmd};

use super::entry::{Entry, Lane, Position, position};
use super::reconnect::{Failure, Link};
use crate::ages::lock;
use crate::disposition::Reason;
use crate::error::QueueError;
use crate::first_failure;
use crate::redrive::{DeadLetterInfo, RedriveReport, Selection};

/// The number of dead letters that a redrive reads at once.
const PAGE: usize = 16;

static SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("group.lua")));

pub(super) struct Group<C> {
    pub(super) link: Link<C>,
    pub(super) stream: String,
    pub(super) name: String,
    pub(super) consumer: String,
    pub(super) visibility: Duration,
    /// The id of the newest entry that this consumer has seen. Every script call passes it to Redis, where the script
    /// uses it to tell a deleted group from a stream that was lost together with its group.
    newest: Mutex<Position>,
    /// Entries to acknowledge in one command with the next `receive`, `extend` or `close`.
    acks: Mutex<Vec<String>>,
    /// Acks and retries that an outage interrupted. The consumer receives no new entries until these have been sent,
    /// which bounds their number.
    deferred: Mutex<Vec<(Lane, &'static str, Vec<String>)>>,
}

/// Items taken from a buffer, which return to it if their request fails or is cancelled.
struct Unconfirmed<'a, T> {
    items: Vec<T>,
    buffer: &'a Mutex<Vec<T>>,
}

impl<'a, T> Unconfirmed<'a, T> {
    fn take(buffer: &'a Mutex<Vec<T>>) -> Self {
        Self { items: mem::take(&mut lock(buffer)), buffer }
    }
}

impl<T> Drop for Unconfirmed<'_, T> {
    fn drop(&mut self) {
        if !self.items.is_empty() {
            lock(self.buffer).append(&mut self.items);
        }
    }
}

impl<C: ConnectionLike + Clone + Send + Sync> Group<C> {
    pub(super) fn new(link: Link<C>, stream: &str, name: &str) -> Self {
        Self {
            link,
            stream: stream.to_owned(),
            name: name.to_owned(),
            consumer: format!("idem-{:032x}", unique_id()),
            visibility: Duration::from_secs(30),
            newest: Mutex::default(),
            acks: Mutex::default(),
            deferred: Mutex::default(),
        }
    }

    pub(super) fn key(&self, suffix: &str) -> String {
        format!("{}:{}:{suffix}", self.stream, self.name)
    }

    pub(super) fn stream_key(&self, lane: Lane) -> String {
        if lane == Lane::Redriven { self.key("redriven") } else { self.stream.clone() }
    }

    pub(super) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Failure> {
        self.link.request(|mut connection| async move { command.query_async(&mut connection).await }).await
    }

    pub(super) async fn script<T: FromRedisValue>(
        &self,
        lane: Lane,
        action: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Failure> {
        let mut call = SCRIPT.key(self.stream_key(lane));
        call.key(self.key("retries"));
        call.arg((action, &self.name, &self.consumer, self.visibility.as_millis().to_string(), lane == Lane::Redriven));
        let (millis, sequence) = *lock(&self.newest);
        let call = &*call.arg(format!("{millis}-{sequence}")).arg(arguments);
        Box::pin(self.link.request(|mut connection| async move { call.invoke_async(&mut connection).await })).await
    }

    /// Records that the stream has had an entry with this id.
    pub(super) fn observe_id(&self, id: &str) {
        let mut newest = lock(&self.newest);
        *newest = position(id).unwrap_or_default().max(*newest);
    }

    pub(super) fn ack_later(&self, id: String) {
        lock(&self.acks).push(id);
    }

    pub(super) async fn settle(
        &self,
        lane: Lane,
        action: &'static str,
        arguments: Vec<String>,
    ) -> Result<(), QueueError> {
        let result = self.script(lane, action, &arguments).await;
        if matches!(result, Err(Failure::Outage(_))) {
            lock(&self.deferred).push((lane, action, arguments));
        }
        result.or_else(Failure::ignore_outage)
    }

    pub(super) async fn flush_acks(&self) -> Result<(), Failure> {
        let mut ids = Unconfirmed::take(&self.acks);
        if !ids.items.is_empty() {
            self.query::<()>(cmd("XACK").arg((&self.stream, &self.name, &ids.items))).await?;
            ids.items.clear();
        }
        Ok(())
    }

    pub(super) async fn flush_deferred(&self) -> Result<(), Failure> {
        let mut deferred = Unconfirmed::take(&self.deferred);
        while let Some((lane, action, arguments)) = deferred.items.last() {
            self.script::<()>(*lane, action, arguments).await?;
            deferred.items.pop();
        }
        Ok(())
    }

    pub(super) async fn flush(&self) -> Result<(), Failure> {
        self.flush_acks().await?;
        self.flush_deferred().await
    }

    pub(super) async fn redrive(&self, mut selection: Selection) -> Result<RedriveReport, Failure> {
        let dead_stream = self.key("dead");
        let redriven_stream = self.stream_key(Lane::Redriven);
        selection.now = self.script(Lane::Shared, "now", None::<&str>).await?;
        // Read only the current dead letters. Messages that fail again during the redrive are appended after them.
        let mut remaining: usize = self.query(cmd("XLEN").arg(&dead_stream)).await?;
        let mut cursor = "-".to_owned();
        while remaining > 0 && !selection.is_finished() {
            let page =
                self.query(cmd("XRANGE").arg((&dead_stream, &cursor, "+", "COUNT", remaining.min(PAGE)))).await?;
            let page = Entry::parse_list(page, Lane::Redriven)?;
            let Some(last) = page.last() else { break };
            remaining -= page.len();
            cursor = format!("({}", last.id);
            for entry in page {
                let written = position(&entry.id).map(|(millis, _)| millis);
                let failed_at = first_failure::for_dead_letter(entry.field(first_failure::HEADER), written);
                let letter = DeadLetterInfo::new(entry.field(Reason::HEADER), failed_at);
                if selection.select(letter) {
                    self.query::<()>(&entry.copy(&dead_stream, &redriven_stream, letter.first_failure)).await?;
                    self.script::<()>(Lane::Redriven, "release", None::<&str>).await?;
                    self.query::<()>(cmd("XDEL").arg((&dead_stream, &entry.id))).await?;
                }
                _ = selection.report_progress();
            }
        }
        Ok(selection.report)
    }
}
