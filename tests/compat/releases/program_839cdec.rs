//! A program written for 839cdec. It names the public path that this release added.

use std::net::SocketAddr;

use idem::testing::proxy;

const _: fn(SocketAddr) = |server| {
    let _: Box<dyn Future<Output = SocketAddr> + Send> = Box::new(proxy("mock", server));
    let _: Box<dyn Future<Output = SocketAddr> + Send> = Box::new(proxy("postgres", ("localhost", server.port())));
};
