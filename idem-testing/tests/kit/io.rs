//! Handlers that use real sockets and a real database.

use std::cell::Cell;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use idem::store::protocol::{self, Claim, ClaimReply, Complete, CompleteReply};
use idem::store::{StoreError, Transaction};
use idem::testing::Simulation;
use idem::{Attempt, Error, ErrorKind, idempotent};
use sqlx::{PgConnection, PgPool};
use test_support::Postgres;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::bank::{assert_fails, simulation};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A server that charges once for each line that it receives.
struct Provider {
    address: SocketAddr,
    keys: Arc<Mutex<HashSet<String>>>,
}

impl Provider {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Self { address: listener.local_addr().unwrap(), keys: Arc::default() };
        let keys = Arc::clone(&provider.keys);
        tokio::spawn(async move {
            loop {
                let Ok((mut client, _)) = listener.accept().await else { continue };
                let mut key = String::new();
                if BufReader::new(&mut client).read_line(&mut key).await.is_ok() && key.ends_with('\n') {
                    keys.lock().unwrap().insert(key);
                    let _ = client.write_u8(1).await;
                }
            }
        });
        provider
    }

    fn charges(&self) -> usize {
        self.keys.lock().unwrap().len()
    }
}

/// Waiting for this lease in real time would exceed the time limit.
#[idempotent(key = order, skip(provider, stable), lease = "5h")]
async fn charge(provider: &Provider, order: u32, stable: bool) -> Result<(), Error> {
    let attempt = Attempt::current();
    let key = if stable { attempt.downstream_key("provider") } else { attempt.fence().to_string() };
    let mut socket = TcpStream::connect(provider.address).await.unwrap();
    socket.write_all(format!("{key}\n").as_bytes()).await.unwrap();
    socket.read_u8().await.unwrap();
    Ok(())
}

fn with_provider() -> Simulation<'static, Provider> {
    Simulation::with_io(async |_| Provider::start().await)
}

#[test]
fn finds_bugs_in_a_handler_that_uses_a_socket() {
    let check = async |provider: &Provider, ()| assert_eq!(provider.charges(), 1);
    let changing_key = with_provider().explore(async |provider| charge(provider, 1, false).await, check);
    assert_fails(changing_key, "failed after a crash at await point");
    let acknowledges = async |provider: &Provider| match charge(provider, 1, true).await {
        Err(error) if error.kind() == ErrorKind::InFlight => Ok(()),
        result => result,
    };
    assert_fails(with_provider().explore(acknowledges, check), "the first retry arrived at once");
}

/// Without a proxy, the request gets no errors, so a handler that charges again after a lost reply would pass.
#[test]
fn refuses_a_call_whose_only_points_are_waits_for_io() {
    let check = async |provider: &Provider, ()| assert_eq!(provider.charges(), 1);
    let bypasses = with_provider().explore(async |provider| charge(provider, 1, true).await, check);
    assert_fails(bypasses, "reaches its servers through `proxy`");
}

#[test]
fn delivers_duplicates_over_a_socket() {
    let handle = async |provider: &Provider, order: &u32| charge(provider, *order, false).await;
    assert_eq!(with_provider().duplicates(7, &[1, 2], handle, async |provider| provider.charges()).unwrap(), 2);
}

#[test]
fn finds_a_write_that_bypasses_tx() {
    #[idempotent(name = "io.capture", key = order, tx = tx, skip(bypass))]
    async fn capture(tx: &mut PgConnection, order: &str, bypass: Option<&PgPool>) -> Result<(), BoxError> {
        let insert = sqlx::query("INSERT INTO payments VALUES ($1)").bind(order);
        match bypass {
            Some(pool) => insert.execute(pool).await?,
            None => insert.execute(tx).await?,
        };
        Ok(())
    }
    #[idempotent(name = "io.mail", key = order, tx = tx, skip(sent))]
    async fn mail(tx: &mut PgConnection, order: &str, sent: &Cell<u32>) -> Result<(), BoxError> {
        sqlx::query("SELECT").execute(tx).await?;
        sent.set(sent.get() + 1);
        Ok(())
    }
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    server.psql("CREATE TABLE payments (order_id text)").unwrap();
    let connect = async || PgPool::connect(&server.url()).await.unwrap();
    let mails = Cell::new(0);
    let simulation = Simulation::with_io(async |_| {
        // The simulation can discard a run without checking it.
        mails.set(0);
        let db = connect().await;
        sqlx::raw_sql("DELETE FROM payments; DELETE FROM idem_records").execute(&db).await.unwrap();
        db
    })
    .app(async |_, _| connect().await);
    let explore = |bypasses: bool| {
        simulation.explore(
            async |(pool, _)| {
                let mut tx = pool.begin().await?;
                capture(&mut tx, "order-1", bypasses.then_some(pool)).await?;
                Ok::<_, BoxError>(tx.commit().await?)
            },
            async |(_, db), ()| {
                let payments: i64 = sqlx::query_scalar("SELECT count(*) FROM payments").fetch_one(db).await.unwrap();
                assert_eq!(payments, 1);
            },
        )
    };
    explore(false).unwrap();
    assert_fails(explore(true), "failed after a crash at await point");

    // No wait for I/O separates this side effect from the end of the body.
    let sends_mail = simulation.explore(
        async |(pool, _)| {
            let mut tx = pool.begin().await?;
            mail(&mut tx, "order-1", &mails).await?;
            Ok::<_, BoxError>(tx.commit().await?)
        },
        async |_, ()| assert_eq!(mails.get(), 1),
    );
    assert_fails(sends_mail, "after the body of a `tx` call");
}

/// On a busy machine, a database can reply before each read, so that the call never suspends.
#[test]
fn accepts_a_tx_call_that_never_waits_for_io() {
    struct ReadyTx;
    impl Transaction<Self> for ReadyTx {
        async fn claim(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
            Ok(protocol::claim(None, request).reply)
        }

        async fn complete(&mut self, _: &Complete) -> Result<CompleteReply, StoreError> {
            Ok(CompleteReply::Completed)
        }

        async fn undo_call(&mut self, _: u32) -> Result<(), StoreError> {
            Ok(())
        }
    }
    #[idempotent(name = "io.capture", key = order, tx = tx)]
    async fn capture(tx: &mut ReadyTx, order: u32) -> Result<u32, Error> {
        let _ = tx;
        Ok(order)
    }
    let explore = |simulation: Simulation<'_, ()>| {
        simulation.explore(async |()| capture(&mut ReadyTx, 1).await, async |(), order| assert_eq!(order, 1))
    };
    explore(Simulation::with_io(async |_| ())).unwrap();
    // Without I/O, the handler uses fakes, which need their own crash points.
    assert_fails(explore(Simulation::new(|_| ())), "reached no crash point");
}

#[test]
fn explains_which_methods_support_io() {
    let bind = simulation().explore(async |_| TcpListener::bind("127.0.0.1:0").await, async |_, _| {});
    assert_fails(bind, "`Simulation::with_io`");
    assert_fails(with_provider().crash_at_every_await(async |_| {}, async |_, ()| {}), "use `explore`");
}
