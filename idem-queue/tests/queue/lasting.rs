//! Each long-lived component, through each fault that the runbook tells an operator to repair.
//!
//! `drill.rs` has the steps and the checks that all rows share. A fault lasts ten seconds here.
//! `cargo xtask release-check --only lasting` makes it two minutes, and adds the slow rows.

mod components;
mod drill;
mod kafka;
mod postgres;
mod rabbitmq;
mod redis;
mod sqlite;

use self::components::{calls, consumer, relay, relay_from, workers};
use self::drill::Expected::{Continues, Ends, Resumes};
use self::kafka::Fault as Kafka;
use self::postgres::Fault as Postgres;
use self::rabbitmq::Fault as RabbitMq;
use self::redis::Fault as Redis;
use self::sqlite::Fault as Sqlite;

macro_rules! table {
    ($($(#[$slow:meta])? $name:ident: $component:ident, $fault:expr => $expected:expr;)*) => {$(
        #[tokio::test]
        $(#[$slow])?
        async fn $name() {
            if test_support::postgres::find().is_none() {
                return test_support::skip::missing("postgres");
            }
            let server = Box::pin($fault.start()).await;
            Box::pin($component(&server, $expected)).await;
        }
    )*};
}

// xtask selects the rows that need a broker by its name.
table! {
    // IdemStoreErrors, IdemUnrecorded, IdemRefused and IdemSamplerStale.
    calls_while_redis_is_down: calls, Redis::Down => Resumes;
    calls_while_redis_is_silent: calls, Redis::Silent => Resumes;
    calls_while_redis_is_a_replica: calls, Redis::Replica => Resumes;
    calls_while_redis_is_full: calls, Redis::Full => Resumes;
    calls_while_redis_cannot_save: calls, Redis::CannotSave => Resumes;
    calls_while_redis_denies_access: calls, Redis::Forbidden => Resumes;
    calls_while_postgres_is_down: calls, Postgres::Down => Resumes;
    calls_while_postgres_is_a_standby: calls, Postgres::Standby => Resumes;
    calls_while_postgres_is_read_only: calls, Postgres::ReadOnly => Resumes;
    calls_while_postgres_lacks_the_table: calls, Postgres::NoTable => Resumes;
    calls_while_postgres_lacks_a_grant: calls, Postgres::NoGrant => Resumes;
    calls_while_postgres_has_no_free_connection: calls, Postgres::NoConnections => Resumes;
    calls_while_postgres_awaits_its_standby: calls, Postgres::AbsentStandby => Resumes;
    calls_while_sqlite_is_locked: calls, Sqlite::Locked => Resumes;

    // IdemQueuePaused.
    #[ignore = "slow"]
    workers_while_their_store_is_down: workers, Redis::Down => Resumes;

    // IdemDeadLetters, IdemHandlerStuck, and a consumer's broker.
    streams_consumer_in_an_outage: consumer, Redis::Down => Resumes;
    streams_consumer_on_a_silent_server: consumer, Redis::Silent => Resumes;
    streams_consumer_without_permission: consumer, Redis::Forbidden => Ends("permission");
    streams_consumer_whose_dead_letters_are_rejected: consumer, Redis::WrongType("q:g:dead") => Resumes;
    rabbitmq_consumer_in_an_outage: consumer, RabbitMq::Down => Resumes;
    rabbitmq_consumer_with_a_wrong_password: consumer, RabbitMq::WrongPassword => Resumes;
    rabbitmq_consumer_that_cannot_read: consumer, RabbitMq::CannotRead => Resumes;
    rabbitmq_consumer_that_cannot_read_its_delay_queues: consumer, RabbitMq::CannotReadDelays => Continues;
    rabbitmq_consumer_that_cannot_write: consumer, RabbitMq::CannotWrite => Resumes;
    rabbitmq_consumer_without_its_dead_letter_queue: consumer, RabbitMq::NoDeadQueue => Resumes;
    rabbitmq_consumer_whose_dead_letter_queue_is_full: consumer, RabbitMq::FullDeadQueue => Resumes;
    rabbitmq_consumer_with_an_undecodable_message: consumer, RabbitMq::Undecodable => Resumes;
    #[ignore = "slow"]
    kafka_consumer_in_an_outage: consumer, Kafka::Down => Resumes;
    #[ignore = "slow"]
    kafka_consumer_without_its_dead_letter_topic: consumer, Kafka::NoTopic("q.dead") => Resumes;
    #[ignore = "slow"]
    kafka_consumer_whose_dead_letters_are_forbidden: consumer, Kafka::CannotWrite("q.dead") => Resumes;

    // IdemOutboxStalled.
    relay_while_postgres_is_down: relay_from, Postgres::Down => Resumes;
    relay_while_postgres_is_a_standby: relay_from, Postgres::Standby => Resumes;
    relay_while_postgres_is_a_stale_standby: relay_from, Postgres::StaleStandby => Resumes;
    relay_while_postgres_is_read_only: relay_from, Postgres::ReadOnly => Resumes;
    relay_while_postgres_has_no_free_connection: relay_from, Postgres::NoConnections => Resumes;
    relay_while_postgres_lacks_a_grant: relay_from, Postgres::NoGrant => Ends("permission denied");
    streams_relay_in_an_outage: relay, Redis::Down => Resumes;
    streams_relay_to_a_replica: relay, Redis::Replica => Resumes;
    streams_relay_to_a_full_server: relay, Redis::Full => Resumes;
    streams_relay_without_permission: relay, Redis::Forbidden => Resumes;
    rabbitmq_relay_in_an_outage: relay, RabbitMq::Down => Resumes;
    rabbitmq_relay_with_a_wrong_password: relay, RabbitMq::WrongPassword => Resumes;
    rabbitmq_relay_that_cannot_write: relay, RabbitMq::CannotWrite => Resumes;
    rabbitmq_relay_without_its_exchange: relay, RabbitMq::NoExchange => Resumes;
    #[ignore = "slow"]
    kafka_relay_in_an_outage: relay, Kafka::Down => Resumes;
    #[ignore = "slow"]
    kafka_relay_without_its_topic: relay, Kafka::NoTopic("q") => Resumes;
}
