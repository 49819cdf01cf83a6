//! A fault-injecting TCP proxy on loopback.

mod link;
mod sockets;
mod state;

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{self, JoinHandle, Scope};
use std::time::Duration;

use crate::Error;
use crate::port::free_port;
use crate::wait::wait_until;
use link::Link;
use sockets::Sockets;
use state::Shared;

/// Connecting on loopback is immediate, even to a frozen process.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// The delay before retrying an `accept` that failed for lack of resources.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Which way bytes travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Requests.
    ToServer,
    /// Replies.
    ToClient,
}

/// How many connections a proxy has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connections {
    /// Connections that both ends have not yet closed.
    pub open: usize,
    /// The total number of connections forwarded.
    pub accepted: u64,
    /// The total number closed immediately, because of [`Proxy::refuse`] or because the server was unreachable.
    pub refused: u64,
}

/// Forwards connections to a server on loopback, and injects faults on demand.
///
/// A fault applies to both open and future connections, from when the call returns until it is disabled. Incoming bytes
/// pass three stages in order: delay, hold and black hole. They are never reordered. EOF is queued behind the bytes
/// that precede it, and a black hole holds it instead of discarding it.
///
/// The two directions are independent, as in a real network, so bytes that a client sent before it disconnected still
/// reach the server.
///
/// ```
/// use std::time::Duration;
/// use test_support::{Client, Direction, Proxy, RedisServer};
///
/// # fn main() -> Result<(), test_support::Error> {
/// let server = RedisServer::start()?;
/// let proxy = Proxy::start(server.port())?;
/// proxy.black_hole(Direction::ToClient, true);
/// let mut client = Client::connect(proxy.port())?;
/// client.send(&["SET", "k", "v"])?;
/// proxy.expect_swallowed(Direction::ToClient, 5, Duration::from_secs(10)); // "+OK\r\n"
/// assert_eq!(server.command(&["GET", "k"])?.text().as_deref(), Some("v"));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts forwarding connections to `target_port`. The server need not be running yet.
    pub fn start(target_port: u16) -> Result<Self, Error> {
        let port = free_port()?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let shared = Arc::new(Shared::new(target_port));
        let acceptor = thread::Builder::new().name("proxy".into()).spawn({
            let shared = Arc::clone(&shared);
            // The scope waits for every connection's threads, so joining this thread joins them all.
            move || thread::scope(|scope| accept(scope, &listener, &shared))
        })?;
        Ok(Self { port, shared, acceptor: Some(acceptor) })
    }

    /// Returns the port that the proxy listens on, which never changes.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns `redis://127.0.0.1:<port>`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}:{}", Ipv4Addr::LOCALHOST, self.port)
    }

    /// Delays each chunk by `delay` from its arrival, so that the delays of pipelined chunks do not add up. This also
    /// applies to bytes in flight, so a delay of zero delivers them immediately.
    pub fn delay(&self, direction: Direction, delay: Duration) {
        self.shared.change(|state| state.lane(direction).delay = delay);
    }

    /// Limits the bandwidth that all connections share. Bytes wait in one unbounded queue, even after their connection
    /// closes.
    pub fn throttle(&self, direction: Direction, bits_per_second: u64) {
        self.shared.change(|state| state.lane(direction).bits_per_second = Some(bits_per_second));
    }

    /// Returns how many bytes have been sent to the proxy in `direction`.
    #[must_use]
    pub fn received(&self, direction: Direction) -> u64 {
        self.shared.change(|state| state.lane(direction).received)
    }

    /// Returns how often the server has begun to reply to its client, over all connections. Requests that arrive before
    /// the first of their replies count as one round trip.
    #[must_use]
    pub fn round_trips(&self) -> u64 {
        self.shared.change(|state| state.round_trips)
    }

    /// Starts or stops discarding bytes. Use `ToClient` alone to simulate a lost reply.
    pub fn black_hole(&self, direction: Direction, on: bool) {
        self.shared.change(|state| state.lane(direction).black_hole = on);
    }

    /// Holds bytes, or releases them in order, to simulate late messages. A [`cut`](Self::cut) discards the held bytes.
    pub fn hold(&self, direction: Direction, on: bool) {
        self.shared.change(|state| state.lane(direction).hold = on);
    }

    /// Starts or stops closing new connections immediately. Open connections are unaffected.
    pub fn refuse(&self, on: bool) {
        self.shared.change(|state| state.refuse = on);
    }

    /// Forwards new connections to another server. Open connections are unaffected.
    pub fn retarget(&self, port: u16) {
        self.shared.change(|state| state.target = port);
    }

    /// Resets all open connections at both ends, and waits until they are closed. New connections are still accepted.
    ///
    /// A connection that has not transferred a byte yet may count as new.
    pub fn cut(&self) {
        self.shared.cut();
    }

    /// Returns the connection counters.
    #[must_use]
    pub fn connections(&self) -> Connections {
        self.shared.connections()
    }

    /// Returns how many bytes are currently held or delayed, over all open connections.
    #[must_use]
    pub fn held(&self, direction: Direction) -> u64 {
        self.shared.held(direction)
    }

    /// Returns the total number of bytes that a black hole has discarded.
    #[must_use]
    pub fn swallowed(&self, direction: Direction) -> u64 {
        self.shared.swallowed(direction)
    }

    /// Waits until at least `bytes` are held or delayed. This blocks the thread, so on a single-threaded runtime, poll
    /// [`held`](Self::held) instead.
    ///
    /// # Panics
    /// If that takes longer than `limit`.
    #[track_caller]
    pub fn expect_held(&self, direction: Direction, bytes: u64, limit: Duration) {
        let held = wait_until(limit, || self.held(direction) >= bytes);
        assert!(held, "{} of {bytes} bytes {direction:?} were held within {limit:?}", self.held(direction));
    }

    /// Waits until a total of at least `bytes` have been discarded. Blocks like [`expect_held`](Self::expect_held).
    ///
    /// # Panics
    /// If that takes longer than `limit`.
    #[track_caller]
    pub fn expect_swallowed(&self, direction: Direction, bytes: u64, limit: Duration) {
        let swallowed = wait_until(limit, || self.swallowed(direction) >= bytes);
        let count = self.swallowed(direction);
        assert!(swallowed, "{count} of {bytes} bytes {direction:?} were discarded within {limit:?}");
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.stop();
        // Wakes the acceptor. An error means that its backlog is full, which wakes it too.
        let _ = connect(self.port);
        if let Some(acceptor) = self.acceptor.take() {
            let _ = acceptor.join();
        }
    }
}

fn accept<'scope>(scope: &'scope Scope<'scope, '_>, listener: &TcpListener, shared: &Arc<Shared>) {
    while !shared.is_stopping() {
        let Ok((client, _)) = listener.accept() else {
            thread::sleep(ACCEPT_RETRY_DELAY);
            continue;
        };
        if let Some(link) = open(client, shared) {
            scope.spawn(|| link.run());
        }
    }
}

/// Connects a client to the server, or refuses it by dropping its socket.
fn open(client: TcpStream, shared: &Arc<Shared>) -> Option<Link> {
    let link = || {
        let target = shared.target()?;
        Link::open(Sockets::new(client, connect(target).ok()?).ok()?, shared)
    };
    let link = link();
    if link.is_none() {
        shared.change(|state| state.refused += 1);
    }
    link
}

fn connect(port: u16) -> std::io::Result<TcpStream> {
    TcpStream::connect_timeout(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)), CONNECT_LIMIT)
}
