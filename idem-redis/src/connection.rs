//! Connections to a single server: opening, verifying, sharing and replacing them.

mod connector;
mod diagnose;
mod endpoint;
mod health;
mod multiplexed;
mod node;
mod pipeline;
mod settings;
mod waits;
mod window;

pub(crate) use connector::Deployment;
pub(crate) use endpoint::Endpoint;
pub(crate) use multiplexed::Connection;
pub(crate) use node::{Node, Purpose};
pub(crate) use settings::{Settings, parse_url};
pub(crate) use waits::{Wait, Waited};
