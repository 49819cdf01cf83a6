//! The shared suite on sources that unsubscribe on shutdown, with a quorum and a classic work queue.

use idem_queue::{Message, RabbitMq, Redrive, RedriveReport, Source};
use lapin::types::FieldTable;

use super::{Rabbit, SERVER, dial};
use crate::suite::Broker;
use crate::suite::exits::Remote;

pub(super) type Quorum = Connected<false>;
pub(super) type Classic = Connected<true>;

pub(super) struct Connected<const IS_CLASSIC: bool>(pub(super) Rabbit);

/// Opens a source as the manual does.
async fn open(url: &str, queue: &str) -> RabbitMq {
    RabbitMq::connect(dial(url), queue).await.unwrap().unsubscribe_on_shutdown(true)
}

impl<const IS_CLASSIC: bool> Broker for Connected<IS_CLASSIC> {
    const SLOW_MILLIS: u64 = Rabbit::SLOW_MILLIS;

    async fn start() -> Self {
        let broker = Rabbit::connect(&SERVER.url(), std::thread::current().name().unwrap()).await;
        if IS_CLASSIC {
            broker.declare_classic("", FieldTable::default()).await;
        }
        broker.open("").await;
        Self(broker)
    }

    async fn source(&self) -> impl Source {
        open(&SERVER.url(), &self.0.queue).await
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

impl<const IS_CLASSIC: bool> Remote for Connected<IS_CLASSIC> {
    const EXITS: usize = if IS_CLASSIC { 5 } else { 8 };

    fn address(&self) -> [String; 2] {
        [SERVER.url(), self.0.queue.clone()]
    }

    async fn attach(server: &str, queue: &str) -> impl Source {
        open(server, queue).await
    }
}

mod quorum {
    use super::Quorum;
    use crate::suite::exits::exit_tests;
    use crate::suite::{Broker, shared_tests};

    shared_tests!(Quorum);
    shared_tests!(Quorum: new_messages_do_not_wait_for_a_consumer_that_is_shutting_down);
    exit_tests!(super::Quorum);
}

mod classic {
    use super::Classic;
    use crate::suite::exits::exit_tests;
    use crate::suite::{Broker, shared_tests};

    shared_tests!(Classic);
    shared_tests!(Classic: new_messages_do_not_wait_for_a_consumer_that_is_shutting_down);
    exit_tests!(super::Classic);
}
