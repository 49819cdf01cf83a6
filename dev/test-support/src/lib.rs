//! Private servers for the tests of this workspace (Redis, Postgres, Prometheus), and tools that inspect them and
//! inject network faults.
//!
//! A test that needs Redis starts its own, on an ephemeral loopback port and in a temporary directory.
//! Nothing is shared, so tests run in parallel, may kill or freeze their server, and leave neither a process nor a
//! directory behind, whether they pass, panic or are killed.
//!
//! ```
//! use test_support::{Monitor, RedisServer, Reply};
//!
//! # fn main() -> Result<(), test_support::Error> {
//! let server = RedisServer::start()?;
//! let monitor = Monitor::start(&server)?;
//! assert_eq!(server.command(&["SET", "greeting", "hello"])?, Reply::Simple("OK".into()));
//! assert_eq!(monitor.take()?.len(), 1);
//! # Ok(())
//! # }
//! ```
//!
//! Everything here except [`cancel_after`] blocks its thread: the calls are short, and a test on a single-threaded
//! runtime that waits for a task of its own should yield to that runtime instead of calling [`expect_within`].

mod cached;
mod cancel;
pub mod chromium;
mod cluster;
mod disk;
mod error;
mod example;
pub mod http;
mod kafka;
mod lifeline;
mod monitor;
pub mod nested_json;
mod noise;
mod out;
mod port;
pub mod postgres;
mod process;
mod program;
pub mod prometheus;
mod proxy;
mod rabbitmq;
pub mod redis_server;
mod relay;
mod resp;
mod sentinels;
pub mod skip;
pub mod target;
mod wait;

pub use cached::reuse_or_remove;
pub use cancel::cancel_after;
pub use cluster::Cluster;
pub use disk::Disk;
pub use error::Error;
pub use example::{Example, stop};
pub use kafka::{KafkaServer, Permission, keep_openssl_at_exit};
pub use monitor::{Command, Monitor};
pub use noise::noise;
pub use out::Out;
pub use port::free_port;
pub use postgres::Postgres;
pub use program::find_program;
pub use prometheus::Prometheus;
pub use proxy::{Connections, Direction, Proxy};
pub use rabbitmq::RabbitMqServer;
pub use redis_server::{Builder, RedisServer};
pub use relay::{Rewrites, relay};
pub use resp::{Client, Reply};
pub use rustix::process::Signal;
pub use sentinels::{MASTER_NAME, Sentinels};
pub use wait::{expect_within, wait_until};
