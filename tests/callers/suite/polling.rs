//! Futures that stop being polled.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::shop::{AMPLE, Shop, TIMEOUT};
use crate::stores::Backend;

pub(crate) async fn a_loop_over_a_buffered_stream_makes_calls(backend: &Backend) {
    let shop = Shop::open(backend, TIMEOUT);
    let mut charges = stream::iter(0..40).map(|order| shop.charge(order)).buffer_unordered(32);
    while let Some(order) = charges.next().await {
        shop.mail(order).await;
    }
    shop.check(backend).await;
}

/// A key that has a record can take several round trips to claim, and the stream polls each call less than once per
/// timeout.
pub(crate) async fn a_slow_loop_over_a_buffered_stream_retries_declined_orders(backend: &Backend) {
    let shop = Shop::open(backend, TIMEOUT);
    for order in 0..48 {
        if order % 8 == 0 {
            shop.decline(order).await;
        } else {
            shop.charge(order).await;
        }
    }
    let mut charges = stream::iter(0..48).map(|order| shop.charge(order)).buffer_unordered(12);
    while charges.next().await.is_some() {
        sleep(TIMEOUT / 10).await;
    }
    shop.check(backend).await;
}

pub(crate) async fn the_other_branch_of_a_select_makes_calls(backend: &Backend) {
    let shop = Shop::open(backend, AMPLE);
    let (sender, mut requests) = mpsc::channel(1);
    tokio::spawn(async move {
        for order in 0..5 {
            let _ = sender.send(order).await;
            sleep(Duration::from_millis(5)).await;
        }
    });
    let mut batch = pin!(join_all((0..100).map(|order| shop.charge(order))));
    loop {
        tokio::select! {
            biased;
            _ = &mut batch => break,
            Some(order) = requests.recv() => shop.mail(order).await,
        }
    }
    shop.check(backend).await;
}
