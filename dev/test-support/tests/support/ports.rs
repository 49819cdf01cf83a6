//! A port stays reserved after its server has gone, whatever range the system assigns ports from.

#![cfg(target_os = "linux")]

use std::collections::HashSet;
use std::env;
use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use test_support::{Proxy, RedisServer, free_port};

const BUS_OFFSET: u16 = 10_000;

#[test]
fn no_listener_gets_the_port_of_a_killed_server() {
    let mut retired = HashSet::new();
    for _ in 0..10 {
        let server = RedisServer::builder().option("cluster-enabled", "yes").start().unwrap();
        let proxy = Proxy::start(server.port()).unwrap();
        retired.extend([server.port(), server.port() + BUS_OFFSET, proxy.port()]);
        server.kill().unwrap();
    }
    // The system chooses at random, so this many listeners would get each free port a few times.
    for _ in 0..50_000 {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        assert!(!retired.contains(&port), "{port}");
    }
}

#[test]
fn no_port_is_chosen_twice_or_is_the_bus_port_of_another() {
    // Within a limit of 4,096 open files, this many stay reserved.
    let output = run_alone("choose_ports", 4096);
    assert!(output.contains("1000 distinct ports"), "{output}");
}

#[test]
fn reservations_leave_room_for_other_files() {
    let output = run_alone("choose_ports", 64);
    assert!(output.contains("ok. 1 passed"), "{output}");
}

/// Runs a test of this module in a process of its own, with a limit of open files.
fn run_alone(test: &str, open_files: u32) -> String {
    let script = format!(r#"ulimit -Sn {open_files} && exec "$0" --exact --ignored --nocapture ports::{test}"#);
    let program = env::current_exe().expect("the test's path");
    let output = Command::new("sh").args(["-c", &script]).arg(program).output().expect("`sh` is installed");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
#[ignore = "other tests run it as a process"]
fn choose_ports() {
    let ports = (0..500).map(|_| free_port().unwrap());
    let distinct: HashSet<_> = ports.flat_map(|port| [port, port + BUS_OFFSET]).collect();
    println!("{} distinct ports", distinct.len());
}

#[test]
fn a_reserved_port_refuses_connections_while_no_server_listens() {
    let address = ("127.0.0.1", free_port().unwrap());
    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let _listener = TcpListener::bind(address).unwrap();
    TcpStream::connect(address).unwrap();
}
