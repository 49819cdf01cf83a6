//! The logins of `redis_connector`.

use idem_queue::{Publisher, RedisStreams, RedisStreamsPublisher, redis_connector};
use redis::Client;
use tokio::time::timeout;

use super::Streams;
use crate::ms;
use crate::suite::{Broker, next, numbers};

#[tokio::test]
async fn a_missing_password_is_named_by_the_source_and_the_publisher() {
    let broker = Streams::start().await;
    broker.query::<()>("CONFIG SET requirepass secret").await;
    let port = broker.server.port();
    for (user, options) in [("", ""), ("", "/2"), ("", "/?protocol=resp3"), ("default@", "")] {
        let url = format!("redis://{user}127.0.0.1:{port}{options}");
        let connect = redis_connector(Client::open(&*url).unwrap());
        let both = async {
            [
                RedisStreamsPublisher::connect(connect.clone()).await.err(),
                RedisStreams::connect(connect, "q", "g").await.err(),
            ]
        };
        for error in timeout(ms(60_000), Box::pin(both)).await.unwrap() {
            let text = error.expect(&url).to_string();
            assert!(text.contains("requires a password"), "{url}: {text}");
        }
    }
}

#[tokio::test]
async fn a_user_without_a_password_needs_no_permission_to_ping() {
    let broker = Streams::start().await;
    broker.query::<()>("ACL SETUSER default -ping").await;
    let connect = redis_connector(Client::open(broker.server.url()).unwrap());
    RedisStreamsPublisher::connect(connect.clone()).await.unwrap().publish("q", &numbers(1)).await.unwrap();
    assert_eq!(next(&RedisStreams::connect(connect, "q", "g").await.unwrap()).await.message, numbers(1)[0]);
}
