//! Starting, stopping, freezing and restarting a real `redis-server`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use test_support::{Error, RedisServer, Reply, expect_within, redis_server, wait_until};

const TIMEOUT: Duration = Duration::from_secs(20);

fn ok() -> Reply {
    Reply::Simple("OK".into())
}

fn value(text: &str) -> Reply {
    Reply::Bulk(Some(text.into()))
}

fn real() -> PathBuf {
    redis_server::find().expect("these tests need a redis-server")
}

/// Queries the operating system, instead of trusting the crate under test.
fn is_running(pid: u32) -> bool {
    Command::new("kill")
        .args(["-0", &pid.to_string()])
        .stderr(Stdio::null())
        .status()
        .expect("`kill` is installed")
        .success()
}

#[test]
fn a_server_replies_and_is_cleaned_up_on_drop() {
    let server = RedisServer::start().unwrap();
    let pid = server.pid().unwrap();
    let dir = server.dir().to_owned();
    assert_eq!(server.url(), format!("redis://127.0.0.1:{}", server.port()));
    assert_eq!(server.command(&["SET", "k", "v"]).unwrap(), ok());
    assert_eq!(server.command(&["GET", "k"]).unwrap(), value("v"));
    assert!(server.command(&["GET", "none"]).unwrap().is_nil());
    assert!(is_running(pid) && dir.exists());
    drop(server);
    assert!(!is_running(pid) && !dir.exists());
}

#[test]
fn a_panicking_test_leaves_nothing_behind() {
    let server = RedisServer::start().unwrap();
    let pid = server.pid().unwrap();
    let dir = server.dir().to_owned();
    std::thread::spawn(move || {
        let _server = server;
        panic!("a test fails");
    })
    .join()
    .unwrap_err();
    assert!(!is_running(pid) && !dir.exists());
}

#[test]
fn options_reach_the_server() {
    let server =
        RedisServer::builder().args(["--maxmemory", "1mb"]).option("enable-debug-command", "local").start().unwrap();
    let reply = server.command(&["CONFIG", "GET", "maxmemory"]).unwrap();
    assert_eq!(reply, Reply::Array(vec![value("maxmemory"), value("1048576")]));
    assert_eq!(server.command(&["DEBUG", "SLEEP", "0"]).unwrap(), ok());
}

#[test]
fn the_environment_reaches_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let seen = dir.path().join("seen");
    let script = format!("#!/bin/sh\necho $LC_ALL >{}\nexec {} \"$@\"\n", seen.display(), real().display());
    let _server =
        RedisServer::builder().program(executable(dir.path(), &script)).env("LC_ALL", "C.UTF-8").start().unwrap();
    assert_eq!(std::fs::read_to_string(seen).unwrap(), "C.UTF-8\n");
}

#[test]
fn a_restart_keeps_the_data_the_port_and_the_directory() {
    let server = RedisServer::start().unwrap();
    let url = server.url();
    let pid = server.pid();
    server.command(&["SET", "k", "v"]).unwrap();
    server.restart().unwrap();
    assert_eq!(server.command(&["GET", "k"]).unwrap(), value("v"));
    assert_eq!(server.url(), url);
    assert_ne!(server.pid(), pid);
}

#[test]
fn only_persisted_data_survives_a_kill() {
    let durable = RedisServer::start().unwrap();
    let volatile = RedisServer::builder().without_aof().start().unwrap();
    for server in [&durable, &volatile] {
        server.command(&["SET", "k", "v"]).unwrap();
        server.kill().unwrap();
        assert_eq!(server.pid(), None);
        assert!(matches!(server.command(&["PING"]), Err(Error::Io(_))));
        assert!(matches!(server.kill(), Err(Error::NotRunning)));
        server.restart().unwrap();
    }
    assert_eq!(durable.command(&["GET", "k"]).unwrap(), value("v"));
    assert!(volatile.command(&["GET", "k"]).unwrap().is_nil());
}

#[test]
fn stop_shuts_down_even_a_frozen_server_gracefully() {
    let server = RedisServer::start().unwrap();
    let pid = server.pid().unwrap();
    server.freeze().unwrap();
    server.stop().unwrap();
    assert!(!is_running(pid));
    assert!(server.log().unwrap().contains("bye bye"));
    server.restart().unwrap();
    assert_eq!(server.command(&["DBSIZE"]).unwrap().int(), Some(0));
}

#[test]
fn a_frozen_server_replies_once_it_is_thawed() {
    let server = RedisServer::start().unwrap();
    let mut client = server.client().unwrap();
    server.freeze().unwrap();
    client.send(&["INCR", "n"]).unwrap();
    let reader = std::thread::spawn(move || client.reply().unwrap());
    assert!(!wait_until(Duration::from_millis(100), || reader.is_finished()));
    server.thaw().unwrap();
    assert_eq!(reader.join().unwrap(), Reply::Int(1));
}

#[test]
fn a_frozen_server_can_be_killed_restarted_and_dropped() {
    let server = RedisServer::start().unwrap();
    server.freeze().unwrap();
    server.kill().unwrap();
    server.restart().unwrap();
    server.freeze().unwrap();
    server.restart().unwrap();
    server.freeze().unwrap();
    let pid = server.pid().unwrap();
    drop(server);
    assert!(!is_running(pid));
}

/// At this delay, loading would take half a minute, so even a slow machine finds the server still loading. The test
/// then removes the delay.
#[test]
fn restart_while_loading_returns_while_the_server_is_still_loading() {
    let server = RedisServer::builder()
        .without_aof()
        .args(["--rdbcompression", "no", "--key-load-delay", "100000"])
        .args(["--loading-process-events-interval-bytes", "1024"])
        .start()
        .unwrap();
    let filler = "x".repeat(2048);
    let mut client = server.client().unwrap();
    for number in 0..300 {
        let key = format!("k{number}");
        client.call(&["SET", key.as_str(), filler.as_str()]).unwrap();
    }
    server.restart_while_loading().unwrap();
    let reply = server.command(&["GET", "k1"]).unwrap();
    assert!(matches!(&reply, Reply::Error(text) if text.starts_with("LOADING")), "{reply:?}");
    let faster = ["CONFIG", "SET", "key-load-delay", "0"];
    assert_eq!(server.command(&faster).unwrap(), ok());
    expect_within(TIMEOUT, || server.command(&["DBSIZE"]).unwrap().int() == Some(300));
}

#[test]
fn a_connection_keeps_its_state() {
    let server = RedisServer::start().unwrap();
    let mut client = server.client().unwrap();
    assert_eq!(client.call(&["SELECT", "3"]).unwrap(), ok());
    assert_eq!(client.call(&["SET", "k", "v"]).unwrap(), ok());
    assert!(server.command(&["GET", "k"]).unwrap().is_nil());
    assert_eq!(client.call(&["GET", "k"]).unwrap().text().unwrap(), "v");
}

#[test]
fn an_unknown_option_fails_fast_with_the_servers_message() {
    let start = Instant::now();
    let failure = RedisServer::builder().option("no-such-directive", "1").start().unwrap_err();
    assert!(matches!(failure, Error::Exited { .. }), "{failure:?}");
    assert!(failure.to_string().contains("no-such-directive"));
    assert!(start.elapsed() < TIMEOUT);
}

#[test]
fn a_missing_program_is_named() {
    let failure = RedisServer::builder().program("/nowhere/redis-server").start().unwrap_err();
    assert!(failure.to_string().contains("/nowhere/redis-server"));
}

#[test]
fn a_program_that_never_replies_times_out_and_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let pid_file = dir.path().join("pid");
    let script = format!("#!/bin/sh\necho $$ >{}\nexec sleep 600\n", pid_file.display());
    let failure = RedisServer::builder()
        .program(executable(dir.path(), &script))
        .start_limit(Duration::from_secs(2))
        .start()
        .unwrap_err();
    assert!(matches!(failure, Error::Timeout { .. }), "{failure:?}");
    let pid = std::fs::read_to_string(pid_file).unwrap();
    assert!(!is_running(pid.trim().parse().unwrap()));
}

/// The wrapper script reports a port conflict twice before it starts the real server.
#[test]
fn start_retries_after_a_port_conflict() {
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "#!/bin/sh\necho x >>{0}/tries\n[ $(wc -l <{0}/tries) -gt 2 ] && exec {1} \"$@\"\n\
         echo 'bind: Address already in use'; exit 1\n",
        dir.path().display(),
        real().display(),
    );
    let server = RedisServer::builder().program(executable(dir.path(), &script)).start().unwrap();
    assert_eq!(server.command(&["PING"]).unwrap(), Reply::Simple("PONG".into()));
}

/// Another Redis on the same port must not be mistaken for the server that was spawned.
#[test]
fn start_fails_if_another_redis_holds_the_port() {
    let first = RedisServer::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let script = format!("#!/bin/sh\nexec {} \"$@\"\n", real().display());
    let second = RedisServer::builder()
        .program(executable(dir.path(), &script))
        .option("port", &first.port().to_string())
        .start();
    assert!(matches!(second, Err(Error::PortTaken(_))), "{second:?}");
}

#[test]
fn many_servers_start_at_once() {
    let starts: Vec<_> = (0..8).map(|_| std::thread::spawn(|| RedisServer::start().unwrap())).collect();
    let servers: Vec<_> = starts.into_iter().map(|start| start.join().unwrap()).collect();
    let mut ports: Vec<_> = servers.iter().map(RedisServer::port).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 8);
}

/// Writes the script from a child process. If this process opened the file, a server that another test spawns
/// concurrently could inherit the descriptor, and running the script would fail with `ETXTBSY`.
fn executable(dir: &Path, script: &str) -> PathBuf {
    let path = dir.join("program");
    let written = Command::new("sh")
        .args(["-c", r#"printf '%s' "$1" >"$2" && chmod +x "$2""#, "sh", script])
        .arg(&path)
        .status()
        .expect("`sh` is installed");
    assert!(written.success());
    path
}
