//! With a proxy, every run still has its call and its check, including the one that starts with an idle app.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};

use idem::testing::{Simulation, proxy};

use super::{echo, echo_server};

/// Verifies on drop that it was called, as the mocks of wiremock and mockito can.
#[derive(Default)]
struct Mock(Cell<bool>);

impl Drop for Mock {
    fn drop(&mut self) {
        assert!(self.0.get(), "the mock was not called");
    }
}

#[test]
fn a_mock_that_verifies_itself_poisons_no_mutex() {
    let database = Mutex::new(());
    let simulation = Simulation::with_io(async |_| (echo_server().await, Mock::default(), database.lock().unwrap()));
    let simulation = simulation.app(async |_, (server, ..)| proxy("echo", server).await);
    let call = async |(address, (_, mock, _)): &(SocketAddr, (SocketAddr, Mock, MutexGuard<'_, ()>))| {
        mock.0.set(true);
        echo(*address, b"a").await
    };
    simulation.explore(call, async |_, _| {}).unwrap();
    assert!(!database.is_poisoned());
}

#[test]
fn each_setup_is_followed_by_a_call_and_a_check_and_is_counted() {
    let setups = Cell::new(0);
    let checks = Cell::new(0);
    let is_booked = Cell::new(false);
    let simulation = Simulation::with_io(async |_| {
        setups.set(setups.get() + 1);
        is_booked.set(false);
        echo_server().await
    });
    let simulation = simulation.app(async |_, server| proxy("echo", server).await);
    let call = async |(address, _): &(_, _)| echo(*address, b"a").await.map(|_| is_booked.set(true));
    let runs = simulation.explore(call, async |_, ()| checks.set(checks.get() + 1)).unwrap();
    assert!(is_booked.get(), "the setup has reset the data after the last call");
    assert_eq!((setups.get(), checks.get()), (runs, runs));
}
