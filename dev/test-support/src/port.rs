//! Ports for private servers.

use std::net::{Ipv4Addr, TcpListener};
use std::process;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crate::Error;

/// The offset from a cluster node's port to its cluster bus port.
const BUS_OFFSET: u16 = 10_000;

/// Returns a port that is currently free. The caller must retry if another process binds it first.
pub(crate) fn free_port() -> Result<u16, Error> {
    loop {
        let offered = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let port = with_room_for_bus(offered);
        if port == offered || TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return Ok(port);
        }
    }
}

/// A free port for a server that binds it late, or again after a restart. It is below the range that the system
/// assigns, so neither [`free_port`] nor an outgoing connection takes it in the meantime.
pub(crate) fn lasting_port() -> Result<u16, Error> {
    Ok(lasting_listener()?.local_addr()?.port())
}

/// Listens on a [`lasting_port`]. A port that the system assigns may belong to another test's killed server, whose
/// sentinels and cluster peers keep connecting to it.
pub(crate) fn lasting_listener() -> Result<TcpListener, Error> {
    const FIRST: u16 = 12_000;
    const COUNT: u32 = 20_000;
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Concurrent test processes start at different ports.
    let candidates = (0..COUNT).map(|_| (process::id() % COUNT * 211 + TRIED.fetch_add(1, Relaxed)) % COUNT);
    candidates
        .filter_map(|offset| Some(FIRST + u16::try_from(offset).ok()?))
        .find_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok())
        .ok_or(Error::Missing("free port"))
}

/// macOS assigns ports sequentially, so rebinding would take thousands of tries to get below the limit.
fn with_room_for_bus(port: u16) -> u16 {
    if port > u16::MAX - BUS_OFFSET { port - BUS_OFFSET } else { port }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_leaves_room_for_its_cluster_bus() {
        assert_eq!([55_535, 55_536, u16::MAX].map(with_room_for_bus), [55_535, 45_536, 55_535]);
    }

    #[test]
    fn a_proxy_listens_below_the_ports_of_servers() {
        let server = free_port().unwrap();
        let proxy = crate::Proxy::start(server).unwrap();
        assert!(proxy.port() < 32_000, "{}", proxy.port());
        assert!(server >= 32_000, "{server}");
    }
}
