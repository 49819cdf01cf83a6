//! Two events that race, each through its own proxy, while one of them needs longer than the delay.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use idem::testing::{Failure, Simulation, crash_point, proxy};
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, PgPool};
use test_support::{Postgres, expect_within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::{echo, echo_server};
use crate::bank::assert_fails;

/// Three times the default delay.
const WORK: Duration = Duration::from_millis(300);

/// Explores a request beside `work`, and fails in a run in which the work has finished first.
fn race(
    server: impl AsyncFn() -> SocketAddr,
    work: impl AsyncFn(SocketAddr) -> io::Result<()>,
) -> Result<usize, Failure> {
    Simulation::with_io(async |_| (echo_server().await, server().await))
        .app(async |_, (first, second)| (proxy("first", first).await, proxy("second", second).await))
        .explore(
            async |((first, second), _)| {
                let request = async { echo(*first, b"a").await.map(|_| Instant::now()) };
                let work = async { work(*second).await.map(|()| Instant::now()) };
                tokio::try_join!(request, work)
            },
            async |_, (replied, worked)| assert!(replied < worked, "the work has overtaken the reply"),
        )
}

#[test]
fn a_slow_reply_waits_for_a_branch_that_computes() {
    let compute = async |_| {
        let started = Instant::now();
        while started.elapsed() < WORK {
            std::thread::sleep(WORK / 30);
            tokio::task::yield_now().await;
        }
        Ok(())
    };
    let failure = race(echo_server, compute).unwrap_err().to_string();
    for text in ["the work has overtaken the reply", r#"a reply from "first""#, "the call was delayed at"] {
        assert!(failure.contains(text), "{failure}");
    }
}

/// Starts a server that takes `latency` for each reply.
async fn slow_server(latency: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let Ok(request) = client.read_u8().await else { continue };
            sleep(latency).await;
            let _ = client.write_u8(request).await;
        }
    });
    address
}

async fn five_requests(server: SocketAddr) -> io::Result<()> {
    for _ in 0..5 {
        echo(server, b"a").await?;
    }
    Ok(())
}

#[test]
fn a_slow_reply_waits_for_a_branch_whose_server_is_replying() {
    let result = race(async || slow_server(WORK / 5).await, five_requests);
    assert_fails(result, "failed without a crash or an injected error\nthe call was delayed at");
}

/// Sends a request, and returns how much of its time tokio's clock has missed.
async fn time_paused(server: SocketAddr) -> io::Result<Duration> {
    let real = Instant::now();
    let seen = tokio::time::Instant::now();
    echo(server, b"a").await?;
    Ok(real.elapsed().saturating_sub(seen.elapsed()))
}

#[test]
fn a_slow_reply_waits_for_a_branch_that_has_reached_a_point() {
    let result = super::with_echo().explore(
        async |(address, _)| {
            let polling = async {
                loop {
                    crash_point("polling").await;
                    sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::select! {
                paused = time_paused(*address) => paused,
                never = polling => never,
            }
        },
        async |_, paused| assert!(paused < Duration::from_millis(5), "the clock was paused"),
    );
    assert_fails(result, "the clock was paused");
}

#[test]
fn timeouts_do_not_see_the_time_for_which_a_reply_is_held() {
    let result = Simulation::with_io(async |_| (echo_server().await, slow_server(WORK / 3).await))
        .app(async |_, (first, second)| (proxy("first", first).await, proxy("second", second).await))
        .explore(
            async |((first, second), _)| tokio::try_join!(time_paused(*first), five_requests(*second)),
            async |_, (unseen, ())| assert!(unseen < WORK / 6, "the clock was paused"),
        );
    assert_fails(result, "the clock was paused");
}

#[test]
fn the_clock_resumes_if_the_call_returns_while_a_reply_is_held() {
    let checks = Cell::new(0);
    let result = Simulation::with_io(async |_| (echo_server().await, slow_server(WORK / 5).await))
        .app(async |_, (first, second)| (proxy("first", first).await, proxy("second", second).await))
        .time_limit(Duration::from_secs(10))
        .explore(
            async |((first, second), _)| {
                tokio::spawn(echo(*first, b"a"));
                five_requests(*second).await
            },
            async |_, ()| assert!(checks.replace(checks.get() + 1) < 1, "the delayed run has ended"),
        );
    assert_fails(result, "the delayed run has ended");
}

/// Runs the first two runs of a call whose second branch calls `poll` until the first has its reply. The second run delays
/// that reply, provided that `poll` has no named point.
fn assert_polling_ends(poll: impl AsyncFn()) {
    let checks = Cell::new(0);
    let result = super::with_echo().explore(
        async |(address, _)| {
            let polling = async {
                loop {
                    poll().await;
                }
            };
            tokio::select! {
                reply = echo(*address, b"a") => reply,
                never = polling => never,
            }
        },
        async |_, _| assert!(checks.replace(checks.get() + 1) < 1, "the delayed run has ended"),
    );
    assert_fails(result, "the delayed run has ended");
}

#[test]
fn a_branch_that_never_idles_does_not_hold_a_reply_forever() {
    assert_polling_ends(async || {
        std::thread::sleep(Duration::from_millis(100));
        tokio::task::yield_now().await;
    });
}

#[test]
fn a_branch_that_polls_often_stays_within_the_limit_of_points() {
    assert_polling_ends(async || {
        std::thread::sleep(Duration::from_micros(400));
        // Mere yields would soon stop counting as points.
        tokio::task::spawn_blocking(|| ()).await.unwrap();
    });
}

/// Makes the server ask the role `app` for a password, and returns that role's options.
fn require_password(server: &Postgres) -> PgConnectOptions {
    let rules = "VALUES ('host all app all scram-sha-256'), ('host all all all trust')";
    server.psql(&format!("COPY ({rules}) TO '{}'", server.psql("SHOW hba_file").unwrap())).unwrap();
    let loaded_at = || server.psql("SELECT pg_conf_load_time()").unwrap();
    let earlier = loaded_at();
    server.psql("CREATE ROLE app LOGIN SUPERUSER PASSWORD 'secret'; SELECT pg_reload_conf()").unwrap();
    expect_within(Duration::from_secs(20), || loaded_at() != earlier);
    server.url().parse::<PgConnectOptions>().unwrap().username("app").password("secret")
}

/// Pays out an order unless another event has done so.
async fn pay_out(pool: &PgPool, lock: &str) -> sqlx::Result<()> {
    let mut tx = pool.begin().await?;
    let unpaid = tx.fetch_optional(AssertSqlSafe(format!("SELECT FROM orders WHERE payouts = 0 {lock}"))).await?;
    if unpaid.is_some() {
        tx.execute("UPDATE orders SET payouts = payouts + 1").await?;
    }
    tx.commit().await
}

/// The second event has to open two connections, so it normally reads after the first has committed.
fn explore_payouts(server: &Postgres, options: &PgConnectOptions, lock: &str) -> Result<usize, Failure> {
    server.psql("CREATE TABLE orders AS SELECT 0 AS payouts").unwrap();
    let proxied = async |name| options.clone().port(proxy(name, ("127.0.0.1", server.port())).await.port());
    let connect = async || PgConnection::connect(&server.url()).await.unwrap();
    Simulation::with_io(async |_| _ = connect().await.execute("UPDATE orders SET payouts = 0").await.unwrap())
        .app(async |_, ()| {
            let first = PgPool::connect_with(proxied("first").await.username("postgres")).await.unwrap();
            (first, PgPool::connect_lazy_with(proxied("second").await))
        })
        .explore(
            async |((first, second), ())| {
                let late = async {
                    let _busy = second.acquire().await?;
                    pay_out(second, lock).await
                };
                tokio::try_join!(pay_out(first, lock), late)
            },
            async |_, _| {
                let payouts = sqlx::query_scalar::<_, i32>("TABLE orders").fetch_one(&mut connect().await).await;
                assert_eq!(payouts.unwrap(), 1, "not paid out once");
            },
        )
}

#[test]
fn finds_a_missing_row_lock_although_postgres_asks_for_a_password() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    assert_fails(explore_payouts(&server, &require_password(&server), ""), "not paid out once");
}

#[test]
fn accepts_a_row_lock() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    explore_payouts(&server, &server.url().parse().unwrap(), "FOR UPDATE").unwrap();
}
