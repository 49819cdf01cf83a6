//! Messages that return after the records of their first attempt have expired.

use idem_queue::{Consumer, Rules, json};

use super::{Broker, consumer, everything, numbers};
use crate::late::Shop;
use crate::{ms, until};

/// Returns how many dead letters there are of each reason.
async fn dead_letters(broker: &impl Broker) -> Vec<(&'static str, usize)> {
    broker.redrive_with(everything().dry_run(true)).await.selected.into_iter().collect()
}

pub(crate) async fn a_late_redrive_blocks_an_expired_charge_but_a_new_message_reuses_its_key(broker: &impl Broker) {
    let shop = &Shop::open();
    let consume_until = async |charges: u32, dead: &[(&str, usize)]| {
        let done = until(async || shop.charges() >= charges && dead_letters(broker).await == dead);
        consumer(broker.source().await).run(json(|order| shop.fulfil(order)), done).await.unwrap();
        assert_eq!(shop.charges(), charges);
    };
    let messages = numbers(9);
    broker.publish(&messages).await;
    consume_until(9, &[("permanent", 9)]).await;

    shop.pass_a_weekend();
    assert_eq!(broker.redrive(8).await, 8);
    consume_until(9, &[("permanent", 1), ("unknown_outcome", 8)]).await;

    // Like a daily reminder whose key is the user, a first delivery runs although an old failure has left a list.
    broker.publish(&messages).await;
    consume_until(10, &[("permanent", 1), ("unknown_outcome", 16)]).await;
}

pub(crate) async fn a_retry_after_the_workers_were_stopped_blocks_an_expired_charge(broker: &impl Broker) {
    let shop = &Shop::open();
    // Kafka treats the first record of a partition differently, so the order comes second.
    broker.publish(&numbers(2).into_iter().map(|message| message.with_key("key")).collect::<Vec<_>>()).await;
    let handler = || json(|order| async move { if order == 0 { Ok(()) } else { shop.fulfil(order).await } });
    let worker = async || Consumer::new(broker.source().await).rules(Rules::new().backoff(ms(1000), ms(1000)));
    worker().await.run(handler(), until(async || shop.charges() == 1)).await.unwrap();

    shop.pass_a_weekend();
    let done = until(async || shop.charges() > 1 || dead_letters(broker).await == [("unknown_outcome", 1)]);
    worker().await.run(handler(), done).await.unwrap();
    assert_eq!(shop.charges(), 1);
}
