//! Mocks that verify their expectations when they are dropped.

use std::cell::Cell;

use anyhow::Result;
use idem::idempotent;
use idem::testing::{Failure, Simulation, crash_point, error_point, proxy};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Executor as _, PgConnection, PgPool};
use test_support::Postgres;
use wiremock::{Mock, MockServer, ResponseTemplate, matchers::any};

use crate::bank::assert_fails;

async fn mailer() -> MockServer {
    let mailer = MockServer::builder().start().await;
    Mock::given(any()).respond_with(ResponseTemplate::new(200)).expect(1).mount(&mailer).await;
    mailer
}

async fn send(url: &str) -> Result<()> {
    reqwest::Client::builder().no_proxy().build()?.post(url).send().await?;
    Ok(())
}

#[idempotent(name = "mocks.book", key = order, tx = tx)]
async fn book(tx: &mut PgConnection, order: u32) -> Result<()> {
    tx.execute("SELECT").await?;
    Ok(())
}

/// A crash after a `tx` body is repeated with unwinding, which abandons a run before it has sent its mail.
#[test]
fn a_correct_tx_handler_passes_with_an_expectation() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    let options: PgConnectOptions = server.url().parse().unwrap();
    let simulation = Simulation::with_io(async |_| {
        server.psql("TRUNCATE idem_records").unwrap();
        mailer().await
    });
    let result = simulation.app(async |_, _| PgPool::connect_lazy_with(options.clone())).explore(
        async |(pool, mailer)| {
            let mut tx = pool.begin().await?;
            book(&mut tx, 1).await?;
            tx.commit().await?;
            if mailer.received_requests().await.unwrap().is_empty() {
                send(&mailer.uri()).await?;
            }
            anyhow::Ok(())
        },
        async |_, ()| {},
    );
    result.unwrap();
}

fn explore_unprotected_mail(check: &impl AsyncFn(&MockServer)) -> Result<usize, Failure> {
    Simulation::with_io(async |_| mailer().await)
        .app(async |_, mailer| format!("http://{}", proxy("mailer", mailer.address()).await))
        .explore(async |(url, _)| send(url).await, async |(_, mailer), ()| check(mailer).await)
}

#[test]
fn an_unmet_expectation_fails_the_test_and_names_the_point() {
    let failure = explore_unprotected_mail(&async |_| {}).unwrap_err().to_string();
    for text in ["failed after a crash at await point", "Verifications failed"] {
        assert!(failure.contains(text), "{failure}");
    }
}

#[test]
fn an_unmet_expectation_does_not_hide_a_failed_check() {
    let check =
        async |mailer: &MockServer| assert_eq!(mailer.received_requests().await.unwrap().len(), 1, "sent twice");
    assert_fails(explore_unprotected_mail(&check), "sent twice");
}

#[derive(Default)]
struct ExpectsCall(Cell<bool>);

impl Drop for ExpectsCall {
    fn drop(&mut self) {
        assert!(self.0.get(), "the mock was not called");
    }
}

#[test]
fn a_mock_in_the_app_is_not_verified_by_a_crash() {
    let call = async |(mock, ()): &(ExpectsCall, ())| error_point("calling").await.map(|()| mock.0.set(true));
    Simulation::new(|_| ()).app(async |_, ()| ExpectsCall::default()).explore(call, async |_, ()| {}).unwrap();
}

#[test]
fn a_mock_does_not_hide_the_failure_of_the_app() {
    let simulation = Simulation::new(|_| ExpectsCall::default()).app(async |_, _| -> () { panic!("no configuration") });
    let result = simulation.crash_at_every_await(async |_| crash_point("working").await, async |_, ()| {});
    assert_fails(result, "no configuration");
}
