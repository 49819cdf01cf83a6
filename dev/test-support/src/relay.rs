//! A relay that lets a Redis server imitate another product, by replacing texts in its traffic.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use crate::redis_server::RedisServer;

/// Pairs of a text and its replacement, which has the same length.
pub type Rewrites = &'static [(&'static str, &'static str)];

/// Returns the port of a relay to `server` that rewrites requests and replies.
///
/// # Panics
///
/// Panics if no port is free.
pub fn relay(server: &RedisServer, rewrites: Rewrites) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("a bound listener").port();
    let target = server.port();
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept()
            && let Ok(server) = TcpStream::connect(("127.0.0.1", target))
        {
            for (from, to) in [
                (client.try_clone().expect("an open socket"), server.try_clone().expect("an open socket")),
                (server, client),
            ] {
                thread::spawn(move || forward(&from, &to, rewrites));
            }
        }
    });
    port
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, rewrites: Rewrites) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let chunk = &mut buffer[..length];
        for (old, new) in rewrites {
            while let Some(at) = chunk.windows(old.len()).position(|window| window == old.as_bytes()) {
                chunk[at..at + old.len()].copy_from_slice(new.as_bytes());
            }
        }
        if to.write_all(chunk).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
