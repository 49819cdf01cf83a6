//! Notices a proxy that the handler bypasses. A simulation and its proxies share a thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::panic::Location;
use std::thread;

/// A proxy's name, and where it is created. Each start of the app creates it again.
pub(super) type ProxyId = (&'static str, &'static Location<'static>);

thread_local! {
    /// Whether each proxy has forwarded a request during a call or a retry.
    static IS_USED: RefCell<BTreeMap<ProxyId, bool>> = const { RefCell::new(BTreeMap::new()) };
    static IS_CALLING: Cell<bool> = const { Cell::new(false) };
}

/// Forgets the proxies of earlier simulations.
pub(crate) fn reset() {
    IS_USED.take();
}

pub(super) fn register(proxy: ProxyId) {
    IS_USED.with_borrow_mut(|proxies| _ = proxies.entry(proxy).or_default());
}

/// Runs a call or a retry. Other requests don't count, because a pool also connects when the app starts.
pub(crate) fn watch<T>(call: impl FnOnce() -> T) -> T {
    IS_CALLING.set(true);
    let result = call();
    IS_CALLING.set(false);
    result
}

pub(super) fn record_request(proxy: ProxyId) {
    if IS_CALLING.get() {
        IS_USED.with_borrow_mut(|proxies| proxies.insert(proxy, true));
    }
}

pub(crate) fn warn_of_unused() {
    let thread = thread::current();
    let test = thread.name().unwrap_or("a simulation");
    for ((name, location), is_used) in IS_USED.take() {
        if !is_used {
            let warning = format!(
                "warning: {test}: the call never used the proxy \"{name}\" ({location}), so no fault was injected \
                 there. If the handler uses that server, connect it to the address that `proxy` returns\n"
            );
            // The test harness would hide the output of `eprintln!` in a test that passes.
            let _ = io::stderr().write_all(warning.as_bytes());
        }
    }
}
