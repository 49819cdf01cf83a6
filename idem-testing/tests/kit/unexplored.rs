//! Payments that run where a simulation injects nothing, each next to a version that it can explore.

use std::cell::Cell;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use actix_web::dev::Service as _;
use actix_web::{App, HttpServer, web};
use idem::testing::{Simulation, crash_point};
use idem::{Engine, Error, idempotent};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{self, sleep};

use crate::bank::{Bank, assert_fails, simulation};

const UNEXPLORED: &str = "was not explored";

#[idempotent(name = "wrong", key = order, skip(bank))]
async fn wrong(bank: &Bank, order: u32) -> Result<(), Error> {
    bank.book("charge").await;
    Ok(())
}

#[idempotent(
    name = "unexplored.fixed", key = order, skip(bank), at_most_once,
    recover = bank.find("charge"), recover_after = "at once",
)]
async fn fixed(bank: &Bank, order: u32) -> Result<(), Error> {
    bank.book("charge").await;
    Ok(())
}

#[idempotent(key = order, skip(bank))]
async fn store_row(bank: &Bank, order: u32) -> Result<(), Error> {
    bank.book_once("row", "row").await;
    Ok(())
}

async fn job(bank: Bank) {
    loop {
        sleep(Duration::from_millis(1700)).await;
        if bank.entries().contains(&"row") {
            _ = wrong(&bank, 1).await;
        }
    }
}

#[test]
fn reports_a_job_that_pays_after_the_call() {
    let with_job = simulation().app(async |_, bank| drop(tokio::spawn(job(bank.clone()))));
    let check = async |((), bank): &((), Bank), ()| assert_eq!(bank.entries(), ["row", "charge"]);
    let plain = async |((), bank): &((), Bank)| {
        bank.book_once("row", "row").await;
        Ok::<_, Error>(())
    };
    assert_fails(with_job.explore(plain, check), "`wrong` was not explored");
    assert_fails(with_job.explore(async |((), bank)| store_row(bank, 1).await, check), UNEXPLORED);

    let awaited = |is_fixed| {
        let call = async |((), bank): &((), Bank)| {
            store_row(bank, 1).await?;
            if is_fixed { fixed(bank, 1).await } else { wrong(bank, 1).await }
        };
        simulation().app(async |_, _| {}).explore(call, check)
    };
    assert_fails(awaited(false), "failed after a crash");
    awaited(true).unwrap();
}

#[test]
fn a_bug_in_the_call_is_reported_first() {
    let with_job = simulation().app(async |_, bank| drop(tokio::spawn(job(bank.clone()))));
    let repeats_its_row = async |((), bank): &((), Bank)| {
        bank.book("row").await;
        Ok::<_, Error>(())
    };
    let result = with_job.explore(repeats_its_row, async |((), bank), ()| assert_eq!(bank.entries().len(), 2));
    assert_fails(result, "failed after a crash");
}

#[test]
fn the_claims_of_the_setup_the_app_a_retry_and_the_check_are_not_reported() {
    let setup = async |_: &Engine| {
        wrong(&Bank::default(), 1).await.unwrap();
        (Bank::default(), Cell::new(true))
    };
    let simulation = Simulation::with_io(setup).app(async |_, _| wrong(&Bank::default(), 2).await.unwrap());
    let result = simulation.explore(
        async |((), (bank, is_first))| {
            crash_point("receiving").await;
            anyhow::ensure!(!is_first.replace(false), "not yet");
            Ok(fixed(bank, 1).await?)
        },
        async |((), (bank, _)), ()| {
            wrong(&Bank::default(), 3).await.unwrap();
            assert_eq!(bank.entries(), ["charge"]);
        },
    );
    result.unwrap();
}

#[test]
fn a_job_that_only_replays_is_not_reported() {
    let simulation = simulation().app(async |_, bank| {
        let bank = bank.clone();
        tokio::spawn(async move {
            sleep(Duration::from_secs(5)).await;
            fixed(&bank, 1).await
        });
    });
    let check = async |((), bank): &((), Bank), ()| assert_eq!(bank.entries(), ["charge"]);
    simulation.explore(async |((), bank)| fixed(bank, 1).await, check).unwrap();
}

async fn pay(bank: web::Data<Bank>) -> &'static str {
    if wrong(&bank, 1).await.is_ok() {
        return "paid";
    }
    // A crash can stop the previous worker while it holds the key. The simulation advances only its own thread's clock,
    // so let that lease expire on this one too.
    time::pause();
    time::advance(Duration::from_mins(1)).await;
    time::resume();
    "retry"
}

/// Starts a server whose worker has a thread of its own, as the manual's does.
fn serve(engine: Engine, bank: Bank) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let app = move || {
        let engine = engine.clone();
        App::new()
            .app_data(web::Data::new(bank.clone()))
            .default_service(web::to(pay))
            .wrap_fn(move |request, service| idem::with_engine(engine.clone(), service.call(request)))
    };
    tokio::spawn(HttpServer::new(app).workers(1).disable_signals().listen(listener).unwrap().run());
    address
}

async fn request(address: SocketAddr) -> io::Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(b"GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n").await?;
    let mut response = String::new();
    socket.read_to_string(&mut response).await?;
    if response.ends_with("paid") { Ok(()) } else { Err(io::Error::other(response)) }
}

#[test]
fn reports_a_payment_on_the_threads_of_a_server() {
    let simulation = || Simulation::with_io(async |_| Bank::default());
    let served = simulation().app(async |engine, bank| serve(engine.clone(), bank.clone()));
    // A crash can stop the server's thread at any moment, so this check leaves the number of charges open.
    let is_paid = async |(_, bank): &(_, Bank), ()| assert!(bank.entries().contains(&"charge"));
    assert_fails(served.explore(async |(address, _)| request(*address).await, is_paid), UNEXPLORED);

    let check = async |bank: &Bank, ()| assert_eq!(bank.entries(), ["charge"]);
    assert_fails(simulation().explore(async |bank| wrong(bank, 1).await, check), "failed after a crash");
    simulation().explore(async |bank| fixed(bank, 1).await, check).unwrap();
}

#[test]
fn a_fake_server_with_its_own_engine_is_not_reported() {
    let simulation = Simulation::with_io(async |_| {
        let bank = Bank::default();
        (serve(Engine::in_memory(), bank.clone()), bank)
    });
    let is_paid = async |(_, bank): &(_, Bank), ()| assert!(bank.entries().contains(&"charge"));
    let call = async |(address, _): &(SocketAddr, Bank)| {
        crash_point("sending").await;
        request(*address).await
    };
    simulation.explore(call, is_paid).unwrap();
}

#[test]
fn retries_that_keep_failing_are_blamed_on_unexplored_work() {
    let simulation = Simulation::with_io(async |engine| serve(engine.clone(), Bank::default()));
    let call = async |address: &SocketAddr| {
        request(*address).await?;
        Err::<(), _>(io::Error::other("the order is still open"))
    };
    let failure = simulation.explore(call, async |_, ()| {}).unwrap_err().to_string();
    assert!(failure.contains("still fails after 10 retries") && failure.contains(UNEXPLORED), "{failure}");
    assert!(!failure.contains("return `Ok`"), "{failure}");
}
