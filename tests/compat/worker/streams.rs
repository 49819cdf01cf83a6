//! Orders as entries of a stream, which all workers consume in one group.

use std::time::Duration;

use idem::queue::{Consumer, Message, Publisher, RedisStreams, RedisStreamsPublisher, Redrive, Rules};

use crate::orders::{self, Failure, REPORT};
use crate::protocol::Batch;

const IS_DRAINED: &str = "
    local group = redis.call('XINFO', 'GROUPS', KEYS[1])[1]
    local pending, last_delivered = group[6], group[8]
    return pending + redis.call('XLEN', KEYS[1] .. ':billing:redriven') == 0
        and #redis.call('XRANGE', KEYS[1], '(' .. last_delivered, '+') == 0";

/// Publishes the batch and drains the stream. A failing batch leaves retries and dead letters for the next worker.
pub(crate) async fn handle(url: &str, is_renamed: bool, batch: &Batch) -> Result<(), Failure> {
    let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let mut connection = redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await?;
    let source = RedisStreams::new(connection.clone(), "orders", "billing").await?;
    source.redrive_with(Redrive::new()).await?;
    let messages: Vec<_> = batch.orders.iter().map(|order| Message::new("5").with_id(order.to_string())).collect();
    RedisStreamsPublisher::new(connection.clone()).publish("orders", &messages).await?;

    let mut is_done = async || {
        if batch.fails {
            REPORT.with_borrow(|it| batch.orders.iter().all(|order| it.attempts.iter().any(|(ran, _)| ran == order)))
        } else {
            redis::cmd("EVAL").arg((IS_DRAINED, 1, "orders")).query_async(&mut connection).await.expect("EVAL")
        }
    };
    let done = async {
        while !is_done().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let handler = |message: Message| {
        assert_eq!(message.payload, "5");
        orders::call(None, is_renamed, message.id.expect("an id").parse().expect("an order"), batch.fails)
    };
    // The error's text is the order.
    let rules = Rules::<Failure>::new().permanent(|error| error.to_string().ends_with(['0', '5']));
    Ok(Consumer::new(source).concurrency(10).pause_after(u32::MAX).rules(rules).run(handler, done).await?)
}
