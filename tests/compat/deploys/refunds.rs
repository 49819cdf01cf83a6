//! A refund with `recover_after` beside 0.1.10, whose refund has no `recover` and is settled by a scanning job.

mod stable_key;

use std::fs;
use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use tempfile::NamedTempFile;
use test_support::{Postgres, RedisServer};

use crate::previous;
use crate::refund_protocol::{Fault, Request};

const LEASE: u64 = 30;
const DELAY: u64 = 300;

/// Ages the record of the refund with a given number by some seconds.
type Skip<'a> = &'a dyn Fn(u32, u64);

struct Worker {
    child: Child,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    fn start(is_new: bool, url: &str, ledger: &Path) -> Self {
        let program = if is_new { env!("CARGO_BIN_EXE_compat-worker").as_ref() } else { previous::worker("982ca0c") };
        Self::spawn(&mut Command::new(program), url, ledger)
    }

    fn spawn(command: &mut Command, url: &str, ledger: &Path) -> Self {
        let mut child = command.arg(url).arg(ledger).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { replies: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn send(&mut self, request: &Request) -> String {
        writeln!(self.child.stdin.as_ref().unwrap(), "{}", serde_json::to_string(request).unwrap()).unwrap();
        self.replies.next().map_or_else(|| "crashed".to_owned(), Result::unwrap)
    }

    fn refund(&mut self, number: u32) -> String {
        self.send(&Request::Refund { number, fault: None })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Leaves a refund in doubt in one release, and settles it in either.
fn upgrade_and_roll_back(url: &str, skip: Skip<'_>) {
    let either = [false, true];
    let mut number = 0;
    for (starts_in_new, settles_in_new) in either.into_iter().flat_map(|first| either.map(|second| (first, second))) {
        for (fault, is_lost) in [Fault::Timeout, Fault::Crash].into_iter().flat_map(|it| either.map(|lost| (it, lost)))
        {
            number += 1;
            println!("new at first: {starts_in_new}, new at last: {settles_in_new}, {fault:?}, lost: {is_lost}");
            let ledger = NamedTempFile::new().unwrap();
            let start = |is_new| Worker::start(is_new, url, ledger.path());
            let first = start(starts_in_new).send(&Request::Refund { number, fault: Some(fault) });
            assert_eq!(first, if fault == Fault::Crash { "crashed" } else { "failed" });
            let (mut old, mut new) = (start(false), start(true));

            skip(number, LEASE + 1);
            assert_eq!(new.refund(number), "conflict");
            // After a crash, this call records the unknown outcome, which restarts the wait.
            assert_eq!(old.refund(number), "unknown_outcome");
            assert_eq!(old.send(&Request::Job { age: Duration::from_secs(DELAY) }), "settled 0");
            skip(number, DELAY - 60);
            assert_eq!(new.refund(number), "conflict");

            let pending = fs::read_to_string(&ledger).unwrap();
            if !is_lost {
                fs::write(&ledger, pending.replace("pending", "paid")).unwrap();
            }
            skip(number, LEASE + 61);
            if !settles_in_new {
                assert_eq!(old.send(&Request::Job { age: Duration::ZERO }), "settled 1");
            }
            let key = if settles_in_new { new.refund(number) } else { old.refund(number) };
            assert_eq!([old.refund(number), new.refund(number)], [key.as_str(); 2]);
            assert_eq!(old.send(&Request::Job { age: Duration::ZERO }), "settled 0");

            let lost = if is_lost { pending.as_str() } else { "" };
            assert_eq!(fs::read_to_string(&ledger).unwrap(), format!("{lost}{number} {key} paid\n"));
            assert_eq!(pending == format!("{number} {key} pending\n"), !is_lost, "only a lost request gets a new key");
        }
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

#[test]
#[ignore = "builds an older release"]
fn a_refund_in_doubt_is_paid_once_by_either_release_on_redis() {
    on_redis(upgrade_and_roll_back);
}

#[test]
#[ignore = "builds an older release"]
fn a_refund_in_doubt_is_paid_once_by_either_release_on_postgres() {
    on_postgres(upgrade_and_roll_back);
}
