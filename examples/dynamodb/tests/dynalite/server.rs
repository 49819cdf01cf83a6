//! A private emulator with one table.

use std::env;
use std::process::Stdio;

use aws_sdk_dynamodb::config::{BehaviorVersion, Builder, Credentials, Region};
use aws_sdk_dynamodb::types::{
    AttributeDefinition, BillingMode, KeySchemaElement, KeyType, ScalarAttributeType, TableStatus,
};
use aws_sdk_dynamodb::{Client, Config};
use idem_dynamodb_example::DynamoStore;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

pub const TABLE: &str = "idem";

/// Listens on a free loopback port, prints it, and exits with the test's process.
const SCRIPT: &str = "
    const server = require(process.argv[1])({ createTableMs: 0 });
    server.listen(0, '127.0.0.1', () => console.log(server.address().port));
    process.stdin.on('end', () => process.exit()).resume();";

pub struct Dynalite {
    _process: Child,
    pub port: u16,
    pub client: Client,
}

impl Dynalite {
    pub async fn start() -> Self {
        let path = |name| env::var_os(name).expect("run `cargo xtask release-check --only dynamodb`");
        let mut command = Command::new(path("IDEM_NODE"));
        command.args(["-e", SCRIPT]).arg(path("IDEM_DYNALITE")).env_clear();
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let line = BufReader::new(process.stdout.take().unwrap()).lines().next_line().await.unwrap();
        let port = line.expect("dynalite has started").parse().unwrap();
        let dynalite = Self { _process: process, port, client: client(port) };
        dynalite.create_table(TABLE, &[("id", ScalarAttributeType::S)]).await;
        dynalite
    }

    /// Creates a table whose partition key and optional sort key are `keys`.
    pub async fn create_table(&self, table: &str, keys: &[(&str, ScalarAttributeType)]) {
        let mut request = self.client.create_table().table_name(table).billing_mode(BillingMode::PayPerRequest);
        for ((name, kind), role) in keys.iter().zip([KeyType::Hash, KeyType::Range]) {
            let attribute = AttributeDefinition::builder().attribute_name(*name).attribute_type(kind.clone());
            let key = KeySchemaElement::builder().attribute_name(*name).key_type(role);
            request = request.attribute_definitions(attribute.build().unwrap()).key_schema(key.build().unwrap());
        }
        request.send().await.unwrap();
        let describe = async || self.client.describe_table().table_name(table).send().await.unwrap().table.unwrap();
        until(async || describe().await.table_status == Some(TableStatus::Active)).await;
    }

    pub fn store(&self) -> DynamoStore {
        DynamoStore::new(&self.client, TABLE)
    }
}

/// The client has a fixed endpoint and made-up credentials, so it contacts nothing but that port.
pub fn config(port: u16) -> Builder {
    Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .endpoint_url(format!("http://127.0.0.1:{port}"))
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("dummy", "dummy", None, None, "test"))
        .http_client(aws_smithy_http_client::Builder::new().build_http())
}

pub fn client(port: u16) -> Client {
    Client::from_conf(config(port).build())
}

pub async fn until(condition: impl AsyncFn() -> bool) {
    let started = std::time::Instant::now();
    while !condition().await {
        assert!(started.elapsed().as_secs() < 60, "the condition did not hold in time");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}
