//! Lets a server finish the requests of a crashed process before the simulation continues.
//!
//! The clock skips the wait for a lease or `recover_after`, but a real server's does not. The retry, or even the next run,
//! could otherwise overtake a request that is still in flight.

use std::io::{self, Read as _};
use std::net::{self, Shutdown};
use std::sync::mpsc::{self, Sender};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

/// How long a server gets to close its end of a connection.
const GRACE: Duration = Duration::from_secs(1);

/// A blocking task that waits for the server to close each connection. A runtime's shutdown first drops the proxy's
/// other tasks, and then waits for this one.
#[derive(Clone)]
pub(super) struct Drain(Sender<(net::TcpStream, Instant)>);

impl Drain {
    pub(super) fn spawn() -> Self {
        let (sender, closing) = mpsc::channel();
        tokio::task::spawn_blocking(move || {
            for (socket, deadline) in closing {
                let _ = wait_for_close(socket, deadline);
            }
        });
        Self(sender)
    }
}

fn wait_for_close(mut socket: net::TcpStream, deadline: Instant) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    let mut discarded = [0; 8192];
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        socket.set_read_timeout(Some(left))?;
        if socket.read(&mut discarded)? == 0 {
            break;
        }
    }
    Ok(())
}

/// A connection to the server. Dropping it closes the sending half, and passes the rest to its [`Drain`].
pub(super) struct Upstream {
    /// `None` only during the drop.
    socket: Option<TcpStream>,
    drain: Drain,
}

impl Upstream {
    pub(super) fn new(socket: TcpStream, drain: Drain) -> Self {
        Self { socket: Some(socket), drain }
    }

    pub(super) fn socket(&mut self) -> &mut TcpStream {
        self.socket.as_mut().expect("only the drop takes the socket")
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        let Some(Ok(socket)) = self.socket.take().map(TcpStream::into_std) else { return };
        let _ = socket.shutdown(Shutdown::Write);
        let _ = self.drain.0.send((socket, Instant::now() + GRACE));
    }
}
