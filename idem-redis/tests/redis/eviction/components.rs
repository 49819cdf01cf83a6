//! What the HTTP layer and a consumer do while the store refuses new keys.

#[tokio::test]
async fn a_route_responds_with_503_until_the_server_is_repaired() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use axum::Router;
    use axum::routing::post;
    use idem::Policy;
    use idem::http::IdempotencyLayer;
    use tower::ServiceExt as _;

    // An outer layer without `at_most_once` claims the key first.
    for has_outer_layer in [false, true] {
        let server = super::evicting_server();
        let layer = IdempotencyLayer::shared(&crate::servers::patient(super::store(&server))).name("shop");
        let charges = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&charges);
        let charge = post(async move || counter.fetch_add(1, SeqCst).to_string());
        let app = Router::new().route("/", charge.route_layer(layer.clone().policy(Policy::inherit().at_most_once())));
        let app = if has_outer_layer { app.route_layer(layer) } else { app };
        let pay = async || {
            let request = axum::http::Request::post("/").header("idempotency-key", "a-key-of-enough-length");
            let Ok(response) = app.clone().oneshot(request.body(String::new()).unwrap()).await;
            (response.status().as_u16(), response.headers().contains_key("retry-after"), charges.load(SeqCst))
        };
        assert_eq!([pay().await, pay().await], [(503, true, 0); 2], "{has_outer_layer}");
        super::repair(&server);
        assert_eq!([pay().await, pay().await], [(200, false, 1); 2], "{has_outer_layer}");
    }
}

#[tokio::test]
async fn a_consumer_keeps_its_message_until_the_server_is_repaired() {
    use std::time::Duration;

    use idem::queue::{Consumer, Message, RedisStreams, Rules, redis_connector};
    use tokio::sync::mpsc;

    use crate::servers::{patient, run, server};

    let (broker, server) = (server(), super::evicting_server());
    run(&broker, "XGROUP CREATE orders billing 0 MKSTREAM");
    run(&broker, "XADD orders * payload 7");
    let engine = patient(super::store(&server));
    let connector = redis_connector(redis::Client::open(broker.url()).unwrap());
    let source = RedisStreams::connect(connector, "orders", "billing").await.unwrap();
    let (results, mut received) = mpsc::unbounded_channel();
    let handler = move |_: Message| {
        let (engine, results) = (engine.clone(), results.clone());
        async move {
            let result = super::pay(&engine, "7").await;
            results.send(result.clone()).unwrap();
            result
        }
    };
    let until_paid = async {
        // One failure that counted would dead-letter the message.
        for _ in 0..3 {
            super::assert_refused(received.recv().await.unwrap());
        }
        super::repair(&server);
        while received.recv().await.unwrap() != Ok(true) {}
    };
    let backoff = Duration::from_millis(10);
    let rules = Rules::new().max_failures(1).min_age(Duration::ZERO).backoff(backoff, backoff);
    let consumer = Consumer::new(source).rules(rules).run(handler, until_paid);
    tokio::time::timeout(crate::callers::MAX_WAIT, consumer).await.expect("the message is paid").unwrap();
}
