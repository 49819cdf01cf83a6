//! Worker crashes.

use std::sync::Arc;

use idem::ErrorKind;
use test_support::Out;
use tokio::time::sleep;

use super::shop::Shop;
use crate::broker::Broker;
use crate::charge::{ChargeError, Order};
use crate::error::Error;
use crate::gateway::{Faults, Point};
use crate::process::Worker;

/// Kills a worker after it has charged the card, and then redelivers the order to this process until it is charged.
pub(super) async fn kill_and_redeliver(shop: &Arc<Shop>, order: Order) -> Result<(), Error> {
    let setup = shop.setup();
    let interrupted_order = order.clone();
    let killed = tokio::task::spawn_blocking(move || {
        let worker = Worker::start(&setup)?;
        Broker::new(Out::Nowhere).deliver_and_kill(worker, &interrupted_order, Point::AfterEffect)
    });
    killed.await.map_err(Error::setup)??;
    loop {
        match shop.charge(&order, Faults::default()).await {
            Err(ChargeError::Idem(error)) if error.kind() == ErrorKind::InFlight => {
                sleep(error.retry_after().unwrap_or_default()).await;
            }
            _ => return Ok(()),
        }
    }
}
