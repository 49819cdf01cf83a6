//! A store for idem on Amazon DynamoDB, to copy into your application or to depend on by path.
//!
//! Create a table whose only key is the string `id`, and enable TTL on the attribute `delete_at`:
//!
//! ```sh
//! aws dynamodb create-table --table-name idem --billing-mode PAY_PER_REQUEST \
//!     --attribute-definitions AttributeName=id,AttributeType=S --key-schema AttributeName=id,KeyType=HASH
//! aws dynamodb wait table-exists --table-name idem
//! aws dynamodb update-time-to-live --table-name idem \
//!     --time-to-live-specification Enabled=true,AttributeName=delete_at
//! ```
//!
//! Calls need the IAM actions `dynamodb:GetItem` and `dynamodb:PutItem` on that table. The administrative API also needs
//! `dynamodb:DeleteItem` and `dynamodb:Scan`, and the sampler needs the latter. A table that is encrypted with your own
//! KMS key also needs `kms:Decrypt` on that key.
//!
//! Install the engine once, before you start Lambda's runtime or the consumer of `examples/sqs`. Their handler then calls
//! an annotated function:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use aws_sdk_dynamodb::Client;
//! use idem::{Engine, idempotent};
//! use idem_dynamodb_example::DynamoStore;
//!
//! type Error = Box<dyn std::error::Error + Send + Sync>;
//!
//! async fn install(client: &Client) -> Result<(), Error> {
//!     let store = DynamoStore::new(client, "idem");
//!     // The default timeout can be too short for the SDK to refresh its credentials.
//!     let engine = Engine::builder(store).store_timeout(Duration::from_secs(5)).build()?;
//!     engine.ready().await?;
//!     Ok(idem::install(engine)?)
//! }
//!
//! #[idempotent(name = "orders.ship", key = order)]
//! async fn ship(order: &str) -> Result<String, Error> {
//!     Ok(format!("tracking number of {order}"))
//! }
//! ```
//!
//! A first call takes four requests, which are a read and a write each for its claim and its result. A replay takes one
//! read. Every read is strongly consistent.
//!
//! # Limits
//!
//! - **It has run only on an emulator**, dynalite, and not on AWS.
//! - Leases and retention follow the callers' clocks, because DynamoDB's conditions have none. The default lease tolerates
//!   about 20 seconds of skew. Beyond that, a running call looks crashed, and a duplicate can take over.
//! - Use one Region. The replicas of an eventually consistent global table, which is the default, can each grant the same
//!   claim.
//! - An item holds 400 KB. A result above [`MAX_RESULT`] is not stored, and its duplicates fail with `ResultNotKept`.
//! - The SDK refreshes credentials within a request. If that takes longer than `store_timeout`, the refresh is cancelled
//!   each time, and the table appears to be down.
//! - A throttled claim fails with a retryable error, even under `RunUnprotected`. A throttled listing or `ready` fails too.
//! - Lambda freezes a process between invocations, so read "Snapshots and frozen processes" in `docs/production.md`.
//! - A listing scans the whole table, and so does each round of the sampler.
//! - The `idem` command cannot open it, so use `Engine::unresolved` and `Engine::resolve`.

mod error;
mod item;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::retry::RetryConfig;
use aws_sdk_dynamodb::error::{ProvideErrorMetadata as _, SdkError};
use idem::Identity;
use idem::store::protocol::{List, Page, Step, Stored, Write};
use idem::store::record::Record;
use idem::store::{Cause, RecordStore, StoreError};

use crate::error::classify;
use crate::item::{Item, Row};

/// The size in bytes of the largest result. The rest of an item is left for the identity and the record's header.
pub const MAX_RESULT: usize = 390_000;

/// The number of items that a page of a listing examines.
const PAGE_ITEMS: i32 = 100;

/// A store on one DynamoDB table.
#[derive(Debug, Clone)]
pub struct DynamoStore {
    client: Client,
    table: String,
}

impl DynamoStore {
    /// Creates a store with the settings of `client`, except for its retries. The SDK reports only its last try, which
    /// can hide that an earlier one was applied. The engine retries a request whose reply is lost or invalid instead.
    pub fn new(client: &Client, table: impl Into<String>) -> Self {
        let config = client.config().to_builder().retry_config(RetryConfig::disabled());
        Self { client: Client::from_conf(config.build()), table: table.into() }
    }

    async fn get(&self, identity: &Identity) -> Result<Option<Row>, StoreError> {
        let request = self.client.get_item().table_name(&self.table).set_key(Some(item::key(identity)));
        let response = request.consistent_read(true).send().await.map_err(|error| classify(&error))?;
        Ok(response.item().map(|item| Row::decode(identity, item)).transpose()?)
    }

    /// Writes `record` with a TTL in milliseconds. Returns `false` if the item is no longer the one that was `seen`.
    async fn put(
        &self,
        identity: &Identity,
        seen: Option<&Row>,
        record: &Record,
        ttl: u64,
    ) -> Result<bool, StoreError> {
        let (condition, values) = item::is_unchanged(seen);
        let request =
            self.client.put_item().table_name(&self.table).set_item(Some(item::encode(identity, record, ttl)));
        was_applied(request.condition_expression(condition).set_expression_attribute_values(values).send().await)
    }

    /// Like [`put`](Self::put), but deletes the item.
    async fn delete(&self, identity: &Identity, seen: Option<&Row>) -> Result<bool, StoreError> {
        let (condition, values) = item::is_unchanged(seen);
        let request = self.client.delete_item().table_name(&self.table).set_key(Some(item::key(identity)));
        was_applied(request.condition_expression(condition).set_expression_attribute_values(values).send().await)
    }
}

/// Returns whether a conditional write was applied.
fn was_applied<T, E: error::Operation>(response: Result<T, SdkError<E>>) -> Result<bool, StoreError> {
    match response {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some("ConditionalCheckFailedException") => Ok(false),
        Err(error) => Err(classify(&error)),
    }
}

impl RecordStore for DynamoStore {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        // A write fails only because another has succeeded, and the engine's timeout limits the loop.
        loop {
            let seen = self.get(identity).await?;
            let seen = seen.as_ref();
            let Step { reply, write } = decide(seen.and_then(Row::live));
            let is_applied = match write {
                Write::Nothing => true,
                Write::Put { record, life } => self.put(identity, seen, &record, life).await?,
                Write::Extend { life } => {
                    let row = seen.expect("only an existing record is extended");
                    self.put(identity, seen, &row.record, life).await?
                }
                Write::Delete => self.delete(identity, seen).await?,
            };
            if is_applied {
                return Ok(reply);
            }
        }
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        let mut start: Option<Item> = request.from.map(item::key_of_cursor);
        let mut found = Vec::new();
        loop {
            let scan = self.client.scan().table_name(&self.table).consistent_read(true).limit(PAGE_ITEMS);
            let response = scan.set_exclusive_start_key(start).send().await;
            let response = response.map_err(|error| classify(&error))?;
            found.extend(response.items().iter().filter_map(|item| item::list(item, request)));
            start = response.last_evaluated_key;
            let next = start.as_ref().and_then(item::cursor);
            // A foreign item's key does not fit in a cursor, so a page cannot end there.
            if start.is_none() || next.is_some() {
                return Ok(Page { found, next });
            }
        }
    }

    async fn check_ready(&self) -> Result<(), Cause> {
        let identity = Identity::from_text("ready::ready").expect("it is a valid identity");
        let Err(error) = self.get(&identity).await else { return Ok(()) };
        let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        Err(format!("cannot read the DynamoDB table {:?}: {cause}", self.table).into())
    }

    fn describe_location(&self) -> Option<String> {
        Some(format!("the DynamoDB table {:?}", self.table))
    }

    fn result_limit(&self) -> usize {
        MAX_RESULT
    }
}
