//! Workers that refund a payment, and the stores that they share.

mod stable_key;

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use test_support::{Postgres, RedisServer};

use crate::worker::refund_protocol::Request;

const LEASE: u64 = 30;
const DELAY: u64 = 300;

/// Ages the record of the refund with a given number by some seconds.
type Skip<'a> = &'a dyn Fn(u32, u64);

struct Worker {
    child: Child,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    fn spawn(program: &Path, url: &str, ledger: &Path) -> Self {
        let mut child =
            Command::new(program).arg(url).arg(ledger).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { replies: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn send(&mut self, request: &Request) -> String {
        writeln!(self.child.stdin.as_ref().unwrap(), "{}", serde_json::to_string(request).unwrap()).unwrap();
        self.replies.next().map_or_else(|| "crashed".to_owned(), Result::unwrap)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn on_redis(scenario: fn(&str, Skip<'_>)) {
    let redis = RedisServer::start().unwrap();
    scenario(&redis.url(), &|number, seconds| {
        let script = "return redis.call('PEXPIRE', KEYS[1], redis.call('PTTL', KEYS[1]) - ARGV[1] * 1000)";
        let key = format!("idem:{{payments.refund::{number}}}");
        redis.command(&["EVAL", script, "1", &key, &seconds.to_string()]).unwrap();
    });
}

fn on_postgres(scenario: fn(&str, Skip<'_>)) {
    let Some(postgres) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    postgres.psql(idem::postgres::SCHEMA).unwrap();
    scenario(&postgres.url(), &|_, seconds| {
        postgres.psql(&format!("UPDATE idem_records SET expires_at = expires_at - interval '{seconds} s'")).unwrap();
    });
}
