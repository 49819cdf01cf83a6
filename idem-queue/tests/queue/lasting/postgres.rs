//! The faults of Postgres, as a store and as an outbox.

use idem::{Engine, PostgresStore};
use sqlx::{AssertSqlSafe, PgPool};
use test_support::{Postgres, Proxy};

use super::components::Store;
use super::drill::{Faulty, set_down};

const GRANT: &str = "GRANT ALL ON ALL TABLES IN SCHEMA public TO app";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    None,
    Down,
    /// The address leads to a standby, whose connections stay open after the repair.
    Standby,
    /// The same, but the standby receives no more rows.
    StaleStandby,
    ReadOnly,
    NoTable,
    NoGrant,
    NoConnections,
    /// Commits wait for a synchronous standby that does not exist.
    AbsentStandby,
}

pub(super) struct Server {
    fault: Fault,
    pub(super) direct: PgPool,
    proxy: Proxy,
    primary: Postgres,
    standby: Option<Postgres>,
}

impl Fault {
    pub(super) async fn start(self) -> Server {
        let primary = Postgres::start(&[]).unwrap();
        let direct = PgPool::connect(&primary.url()).await.unwrap();
        for sql in [idem::postgres::SCHEMA, idem_queue::outbox::SCHEMA, "CREATE USER app", GRANT] {
            sqlx::raw_sql(sql).execute(&direct).await.unwrap();
        }
        let standby = matches!(self, Self::Standby | Self::StaleStandby).then(|| primary.replica().unwrap());
        if self == Self::StaleStandby {
            standby.as_ref().unwrap().psql("SELECT pg_wal_replay_pause()").unwrap();
        }
        let proxy = Proxy::start(primary.port()).unwrap();
        Server { fault: self, direct, proxy, primary, standby }
    }
}

impl Server {
    pub(super) fn pool(&self) -> PgPool {
        PgPool::connect_lazy(&format!("postgres://app@127.0.0.1:{}/postgres", self.proxy.port())).unwrap()
    }
}

impl Faulty for Server {
    fn connections_per_second(&self) -> u64 {
        // Each of the store's eight connections can be replaced twice a second.
        20
    }

    fn proxy(&self) -> Option<&Proxy> {
        Some(&self.proxy)
    }

    async fn set_broken(&self, is_broken: bool) {
        let execute = async |sql: &str| _ = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.direct).await.unwrap();
        let send = async |fault: &str, repair: &str| execute(if is_broken { fault } else { repair }).await;
        match self.fault {
            Fault::None => {}
            Fault::Down => set_down(&self.proxy, is_broken),
            Fault::Standby | Fault::StaleStandby => {
                let target = if is_broken { self.standby.as_ref().unwrap() } else { &self.primary };
                self.proxy.retarget(target.port());
            }
            Fault::ReadOnly => {
                execute(&format!("ALTER USER app SET default_transaction_read_only = {is_broken}")).await;
            }
            Fault::NoTable => {
                send("ALTER TABLE idem_records RENAME TO other", "ALTER TABLE other RENAME TO idem_records").await;
            }
            Fault::NoGrant => send("REVOKE ALL ON ALL TABLES IN SCHEMA public FROM app", GRANT).await,
            Fault::NoConnections => {
                send("ALTER USER app CONNECTION LIMIT 0", "ALTER USER app CONNECTION LIMIT -1").await;
            }
            Fault::AbsentStandby => {
                send("ALTER SYSTEM SET synchronous_standby_names = 'absent'", "ALTER SYSTEM RESET ALL").await;
                execute("SELECT pg_reload_conf()").await;
            }
        }
        // Several of these faults affect only new connections.
        if is_broken {
            self.proxy.cut();
        }
    }
}

impl Store for Server {
    fn engine(&self) -> Engine {
        Engine::new(PostgresStore::new(&self.pool()))
    }
}
