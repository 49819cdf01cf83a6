//! Ports for private servers.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::{Mutex, PoisonError};

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::net::{self, AddressFamily, SocketType, sockopt};
use rustix::process::{Resource, getrlimit};

use crate::Error;

/// The offset from a cluster node's port to its cluster bus port.
const BUS_OFFSET: u16 = 10_000;
const TRIES: u32 = 100;

/// Returns a free loopback port whose cluster bus port is free too.
///
/// On Linux, both ports stay reserved for this process, even after their server has been killed. The system therefore
/// assigns them to no other server, which would receive the connections of the killed server's sentinels, peers and
/// clients. A server must set `SO_REUSEADDR` to listen on a reserved port, as most do.
///
/// Other systems cannot reserve a port like this, so another process may bind it first.
pub fn free_port() -> Result<u16, Error> {
    for _ in 0..TRIES {
        let offered_socket = bind(0).map_err(io::Error::from)?;
        let offered = port_of(&offered_socket)?;
        let partner = partner_of(offered);
        let partner_socket = match bind(partner) {
            Err(Errno::ADDRINUSE) => continue,
            bound => bound.map_err(io::Error::from)?,
        };
        if cfg!(target_os = "linux") {
            reserve(offered_socket)?;
            reserve(partner_socket)?;
        }
        return Ok(offered.min(partner));
    }
    Err(Error::Missing("free port"))
}

/// Returns the bus port of `port`. If that would be out of range, `port` itself is the bus port of the result.
fn partner_of(port: u16) -> u16 {
    port.checked_add(BUS_OFFSET).unwrap_or_else(|| port - BUS_OFFSET)
}

/// Binds a socket without `SO_REUSEADDR`, so that this fails for a port that is reserved. The socket does not listen.
fn bind(port: u16) -> Result<OwnedFd, Errno> {
    let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
    Ok(socket)
}

fn port_of(socket: &OwnedFd) -> io::Result<u16> {
    let address = SocketAddrV4::try_from(net::getsockname(socket)?)?;
    Ok(address.port())
}

/// Keeps `socket` open, and lets a server listen on its port. Connections are refused while no server does.
///
/// The oldest reservations end when they take up a quarter of the process's limit of open files.
fn reserve(socket: OwnedFd) -> io::Result<()> {
    static RESERVED: Mutex<VecDeque<OwnedFd>> = Mutex::new(VecDeque::new());
    sockopt::set_socket_reuseaddr(&socket, true)?;
    let open_files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    reserved.push_back(socket);
    if reserved.len() as u64 > open_files / 4 {
        reserved.pop_front();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_leaves_room_for_its_cluster_bus() {
        assert_eq!([1024, 55_535, 55_536, u16::MAX].map(partner_of), [11_024, 65_535, 45_536, 55_535]);
    }
}
