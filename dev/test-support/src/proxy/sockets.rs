//! The client and server sockets of one proxied connection.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use rustix::net::sockopt::set_socket_linger;

use super::Direction;

/// How soon a cut is seen by a thread that writes to somebody who does not read.
const WRITE_LIMIT: Duration = Duration::from_millis(50);

/// Both ends. They close when the last owner is gone, and then with a reset: whoever has closed properly before does
/// not notice.
#[derive(Debug)]
pub(super) struct Sockets {
    client: TcpStream,
    server: TcpStream,
}

impl Sockets {
    pub(super) fn new(client: TcpStream, server: TcpStream) -> io::Result<Self> {
        for socket in [&client, &server] {
            set_socket_linger(socket, Some(Duration::ZERO))?;
            socket.set_write_timeout(Some(WRITE_LIMIT))?;
            socket.set_nodelay(true)?;
        }
        Ok(Self { client, server })
    }

    /// Wakes the threads that read. Nothing is sent by this, so that the reset is the first that the peers notice.
    pub(super) fn stop_reading(&self) {
        for socket in [&self.client, &self.server] {
            let _ = socket.shutdown(Shutdown::Read);
        }
    }

    /// From where, and where to.
    pub(super) fn ends(&self, direction: Direction) -> (&TcpStream, &TcpStream) {
        match direction {
            Direction::ToServer => (&self.client, &self.server),
            Direction::ToClient => (&self.server, &self.client),
        }
    }
}
