//! A refund with `with_stable_provider_key` beside the previous release.

use std::fs;
use std::time::Duration;

use tempfile::NamedTempFile;

use super::{DELAY, LEASE, Skip, Worker, on_postgres, on_redis};
use crate::previous;
use crate::worker::refund_protocol::{Fault, Request};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Release {
    Old,
    New,
}
use Release::{New, Old};

/// One refund. Each request goes to a new process.
struct Case<'a> {
    url: &'a str,
    skip: Skip<'a>,
    number: u32,
    ledger: NamedTempFile,
}

impl Case<'_> {
    fn send(&self, release: Release, request: &Request) -> String {
        let program = match release {
            Old => previous::worker(),
            New => env!("CARGO_BIN_EXE_compat-worker").as_ref(),
        };
        Worker::spawn(program, self.url, self.ledger.path()).send(request)
    }

    fn refund(&self, release: Release, fault: Option<Fault>) -> String {
        self.send(release, &Request::Refund { number: self.number, fault })
    }

    fn retry_after_the_wait(&self, release: Release) -> String {
        assert_eq!(self.refund(release, None), "conflict");
        (self.skip)(self.number, LEASE + DELAY + 1);
        self.refund(release, None)
    }

    fn complete_pending_request(&self) {
        fs::write(&self.ledger, fs::read_to_string(&self.ledger).unwrap().replace("pending", "paid")).unwrap();
    }

    /// Checks that `release` settles the refund, that both replay it, and what became of each request.
    fn settle(&self, release: Release, expected: &[&str]) {
        let key = self.retry_after_the_wait(release);
        assert_eq!([self.refund(Old, None), self.refund(New, None)], [key.as_str(); 2]);
        let ledger = fs::read_to_string(&self.ledger).unwrap();
        assert!(ledger.ends_with(&format!(" {key} paid\n")), "{key} is not in {ledger}");
        let statuses: Vec<_> = ledger.lines().filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!(statuses, expected);
    }
}

fn upgrade_and_roll_back(url: &str, skip: Skip<'_>) {
    let mut numbers = 1..;
    let mut begin = |release, fault| {
        println!("{fault:?} in {release:?}");
        let case = Case { url, skip, number: numbers.next().unwrap(), ledger: NamedTempFile::new().unwrap() };
        assert_eq!(case.refund(release, Some(fault)), if fault == Fault::Crash { "crashed" } else { "failed" });
        case
    };
    for (first, last) in [(Old, New), (New, Old), (New, New)] {
        for fault in [Fault::Timeout, Fault::Crash] {
            let pending = begin(first, fault);
            for _ in 0..2 {
                assert_eq!(pending.retry_after_the_wait(New), "failed", "the key is in use");
            }
            pending.complete_pending_request();
            pending.settle(last, &["paid"]);

            let lost = begin(first, fault);
            fs::write(&lost.ledger, "").unwrap();
            lost.settle(last, &["paid"]);
        }

        // The previous release finds a block that has outlasted the retention, and can resolve it.
        if first == New {
            let forgotten = begin(New, Fault::Crash);
            skip(forgotten.number, 100 * 86_400);
            forgotten.complete_pending_request();
            assert_eq!(forgotten.send(last, &Request::Job { age: Duration::ZERO }), "settled 1");
        }

        let failed = begin(first, Fault::ServerError);
        failed.settle(last, &["failed", "paid"]);
    }

    // The old release must not apply a wrong rejection that the new one has passed over. It reads that finding again
    // once the refund's own record is gone.
    let rejected = begin(New, Fault::Timeout);
    assert_eq!(rejected.send(Old, &Request::Job { age: Duration::ZERO }), "settled 1");
    assert_eq!(rejected.refund(New, None), "failed", "the key is in use");
    skip(rejected.number, 31 * 86_400);
    assert_eq!(rejected.refund(Old, None), "failed", "the key is in use");
    rejected.complete_pending_request();
    rejected.settle(Old, &["paid"]);
}

#[test]
fn a_refund_is_paid_once_through_an_upgrade_and_a_rollback_on_redis() {
    on_redis(upgrade_and_roll_back);
}

#[test]
fn a_refund_is_paid_once_through_an_upgrade_and_a_rollback_on_postgres() {
    on_postgres(upgrade_and_roll_back);
}
