//! The shared suite on sources from `connect`.

use idem_queue::{Message, RedisStreams, Redrive, RedriveReport, Source};

use super::Streams;
use super::outages::connector;
use crate::ms;
use crate::suite::exits::{Remote, exit_tests};
use crate::suite::{Broker, shared_tests};

struct Connected(Streams);

async fn open(url: &str, stream: &str) -> impl Source + use<> {
    RedisStreams::connect(connector(url), stream, "g").await.unwrap().visibility_timeout(ms(3000))
}

impl Broker for Connected {
    const SLOW_MILLIS: u64 = Streams::SLOW_MILLIS;

    async fn start() -> Self {
        Self(Streams::start().await)
    }

    async fn source(&self) -> impl Source {
        open(&self.0.server.url(), "q").await
    }

    async fn dead_letter_source(&self) -> impl Source {
        self.0.dead_letter_source().await
    }

    async fn publish(&self, messages: &[Message]) {
        self.0.publish(messages).await;
    }

    async fn reject_dead_letters(&self, reject: bool) {
        self.0.reject_dead_letters(reject).await;
    }

    async fn redrive_with(&self, redrive: Redrive) -> RedriveReport {
        self.0.redrive_with(redrive).await
    }

    async fn backlog(&self) -> usize {
        self.0.backlog().await
    }
}

impl Remote for Connected {
    fn address(&self) -> [String; 2] {
        [self.0.server.url(), "q".to_owned()]
    }

    async fn attach(server: &str, queue: &str) -> impl Source {
        open(server, queue).await
    }
}

shared_tests!(Connected);
shared_tests!(Connected: new_messages_do_not_wait_for_a_consumer_that_is_shutting_down);
exit_tests!(super::Connected);
