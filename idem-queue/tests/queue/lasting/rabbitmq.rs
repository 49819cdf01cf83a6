//! The faults of RabbitMQ. The rows share a node, and each names its user, queue and exchange after itself.

use idem_queue::{Message, Publisher, RabbitMq, RabbitMqPublisher, Source};
use lapin::ExchangeKind;
use lapin::options::{BasicGetOptions, ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions};
use lapin::types::FieldTable;
use test_support::Proxy;
use tokio::task::spawn_blocking;

use super::components::Queue;
use super::drill::{Faulty, set_down};
use crate::rabbitmq::{Rabbit, SERVER, dial};
use crate::suite::Broker;
use crate::until;

/// The default is 2,047, which a leak takes minutes to use up.
const CHANNEL_MAX: u16 = 32;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    Down,
    WrongPassword,
    CannotRead,
    CannotReadDelays,
    CannotWrite,
    /// The dead-letter queue is missing, and the user cannot declare it.
    NoDeadQueue,
    FullDeadQueue,
    /// A classic queue holds a message whose correlation ID is not UTF-8.
    Undecodable,
    NoExchange,
}

pub(super) struct Server {
    fault: Fault,
    direct: Rabbit,
    proxy: Proxy,
}

impl Fault {
    pub(super) async fn start(self) -> Server {
        let name = std::thread::current().name().unwrap().replace(':', "_");
        let direct = Rabbit::connect(&SERVER.url(), &name).await;
        if self == Self::Undecodable {
            direct.declare_classic("", FieldTable::default()).await;
        }
        direct.open("").await;
        let proxy = Proxy::start(SERVER.port()).unwrap();
        let server = Server { fault: self, direct, proxy };
        server.control("add_user", "secret").await;
        server.control("set_permissions", ".* .* .*").await;
        server.set_exchange(true).await;
        server
    }
}

impl Server {
    fn name(&self) -> &str {
        &self.direct.queue
    }

    fn url(&self) -> String {
        format!("amqp://{}:secret@127.0.0.1:{}/%2f?channel_max={CHANNEL_MAX}", self.name(), self.proxy.port())
    }

    /// Runs a command of `rabbitmqctl` for this row's user.
    async fn control(&self, command: &str, arguments: &str) {
        let line = format!("{command} {} {arguments}", self.name());
        spawn_blocking(move || SERVER.control(&line.split(' ').collect::<Vec<_>>())).await.unwrap().unwrap();
    }

    async fn set_exchange(&self, exists: bool) {
        let channel = self.direct.connection.create_channel().await.unwrap();
        let name = || self.name().into();
        if exists {
            let options = ExchangeDeclareOptions::default();
            channel.exchange_declare(name(), ExchangeKind::Fanout, options, FieldTable::default()).await.unwrap();
            let options = QueueBindOptions::default();
            channel.queue_bind(name(), name(), "".into(), options, FieldTable::default()).await.unwrap();
        } else {
            channel.exchange_delete(name(), ExchangeDeleteOptions::default()).await.unwrap();
        }
    }

    /// Takes messages until one closes the connection, and puts the others back.
    async fn remove_undecodable(&self) {
        let connection = dial(&SERVER.url())().await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        until(async || {
            let taken = channel.basic_get(self.name().into(), BasicGetOptions { no_ack: true }).await;
            if let Ok(Some(other)) = &taken {
                self.direct.publish(&[Message::new(other.data.clone())]).await;
            }
            taken.is_err()
        })
        .await;
    }

    async fn inject(&self) {
        match self.fault {
            Fault::Down => set_down(&self.proxy, true),
            Fault::WrongPassword => self.restrict("change_password", "other").await,
            Fault::CannotRead => self.restrict("set_permissions", ".* .* ^$").await,
            Fault::CannotReadDelays => self.restrict("set_permissions", ".* .* ^[^.]*$").await,
            Fault::CannotWrite => self.restrict("set_permissions", ".* ^$ .*").await,
            Fault::NoDeadQueue => {
                self.control("set_permissions", "^[^.]*$ .* .*").await;
                self.direct.delete(".dead").await;
            }
            Fault::FullDeadQueue => self.limit_dead_letters(1).await,
            Fault::Undecodable => self.direct.publish_with_correlation_id(b"order-\xff", 1).await,
            Fault::NoExchange => self.set_exchange(false).await,
        }
    }

    async fn repair(&self) {
        match self.fault {
            Fault::Down => set_down(&self.proxy, false),
            Fault::WrongPassword => self.control("change_password", "secret").await,
            Fault::CannotRead | Fault::CannotReadDelays | Fault::CannotWrite => {
                self.control("set_permissions", ".* .* .*").await;
            }
            Fault::NoDeadQueue => drop(self.direct.open("").await),
            Fault::FullDeadQueue => self.limit_dead_letters(1000).await,
            Fault::Undecodable => self.remove_undecodable().await,
            Fault::NoExchange => self.set_exchange(true).await,
        }
    }

    /// Changes the user, and makes it reconnect, because the broker caches its permissions.
    async fn restrict(&self, command: &str, arguments: &str) {
        self.control(command, arguments).await;
        self.proxy.cut();
    }

    async fn limit_dead_letters(&self, length: u32) {
        self.control("set_policy", &format!(r#"^{}\.dead$ {{"max-length":{length}}}"#, self.name())).await;
    }
}

impl Faulty for Server {
    fn proxy(&self) -> Option<&Proxy> {
        Some(&self.proxy)
    }

    async fn set_broken(&self, is_broken: bool) {
        if is_broken { self.inject().await } else { self.repair().await }
    }
}

impl Queue for Server {
    async fn source(&self) -> impl Source {
        RabbitMq::connect(dial(&self.url()), self.name()).await.unwrap()
    }

    async fn publisher(&self) -> impl Publisher {
        RabbitMqPublisher::connect(dial(&self.url()), self.name()).await.unwrap()
    }

    fn direct(&self) -> &impl Broker {
        &self.direct
    }
}
