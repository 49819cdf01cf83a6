//! Runs every store in lockstep with `protocol/`. After each step of a random sequence, the store's reply and its
//! record must match those of the protocol.
//!
//! Before each step, the test reads the record and its remaining TTL from the server, and passes them to the pure
//! function. Both therefore start from the same state, regardless of the server's clock. The test also sends its own
//! commands to expire leases, and to delete, roll back or corrupt records.

mod action;
#[path = "../../idem-postgres/tests/postgres/crowded.rs"]
mod crowded;
mod place;
mod untimed;
mod world;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use idem::postgres::{PostgresStore, SCHEMA};
use idem::redis::RedisStoreBuilder;
use idem::store::Store;
use idem::store::conformance::Intent;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use sqlx::{AssertSqlSafe, PgPool};
use test_support::{Cluster, Postgres, RedisServer};
use tokio::runtime::{Builder, Runtime};

use action::sequence;
use crowded::Crowded;
use place::{Place, PostgresRow, RedisKey};
use world::World;

#[test]
fn commands_and_scripts_agree_with_the_protocol_at_every_step() {
    let server = RedisServer::start().expect("a private redis-server");
    redis_in_lockstep(builder(&server), |_| &server);
}

#[test]
fn a_cluster_agrees_with_the_protocol_at_every_step() {
    let cluster = Cluster::start(3, 0).expect("a private cluster");
    redis_in_lockstep(builder(&cluster.masters[0]), |key| &cluster.masters[cluster.master_of(key).expect("its slot")]);
}

#[test]
fn scripts_alone_agree_with_the_protocol_at_every_step() {
    let server = RedisServer::start().expect("a private redis-server");
    redis_in_lockstep(builder(&server).scripts_only(), |_| &server);
}

#[test]
fn postgres_agrees_with_the_protocol_at_every_step() {
    postgres_in_lockstep(SCHEMA);
}

#[test]
fn postgres_without_idem_swap_agrees_with_the_protocol_at_every_step() {
    postgres_in_lockstep(&format!("{SCHEMA} DROP FUNCTION idem_swap"));
}

fn postgres_in_lockstep(schema: &str) {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    let runtime = Runtime::new().expect("a runtime");
    let pool = runtime.block_on(PgPool::connect(&server.url())).expect("a connection");
    runtime.block_on(sqlx::raw_sql(AssertSqlSafe(schema)).execute(&pool)).expect("valid SQL");
    let store = runtime.block_on(async { PostgresStore::new(&pool) });
    let row_of = |identity: &str| PostgresRow { runtime: &runtime, pool: &pool, identity: identity.to_owned() };
    // Each step takes several statements.
    in_lockstep(cases() / 5, &runtime, &store, row_of);
}

#[test]
fn postgres_batches_agree_with_the_protocol_at_every_step() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql(SCHEMA).expect("valid SQL");
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _context = runtime.enter();
    let pool = runtime.block_on(PgPool::connect(&server.url())).expect("a connection");
    let store = Crowded::new(&server.url());
    let row_of = |identity: &str| PostgresRow { runtime: &runtime, pool: &pool, identity: identity.to_owned() };
    in_lockstep(cases() / 10, &runtime, &store, row_of);
    assert!(runtime.block_on(store.batches()) > 100);
}

fn builder(server: &RedisServer) -> RedisStoreBuilder {
    RedisStoreBuilder::from_url(&server.url()).expect("a URL")
}

/// `server_of` returns the server that holds a key.
fn redis_in_lockstep<'a>(store: RedisStoreBuilder, server_of: impl Fn(&str) -> &'a RedisServer) {
    let mut store = store.build().expect("a prefix");
    store.set_timeout(Duration::from_secs(10));
    let key_of = |identity: &str| {
        let key = format!("idem:{{{identity}}}");
        RedisKey { server: server_of(&key).client().expect("a client"), key }
    };
    in_lockstep(cases(), &Runtime::new().expect("a runtime"), &store, key_of);
}

/// The number of sequences: `PROPTEST_CASES`, or 256.
fn cases() -> u32 {
    ProptestConfig::default().cases
}

/// The replies that the sequences must cover. Without this check, the test could pass vacuously.
const REPLIES: [(&str, &str); 7] = [
    ("claim", "Acquired InFlight Settling Settled Replay Mismatch Stale Unknown Exhausted Corrupt"),
    ("renew", "Renewed Restored Unknown Absent Lost Corrupt"),
    ("complete", "Completed Already Restored Absent Lost Corrupt"),
    ("release", "Released Unknown Unchanged Corrupt"),
    ("resolve", "Resolved Running Changed Absent Corrupt"),
    ("amend", "Amended Running Changed Absent Corrupt"),
    ("inspect", "InFlight Crashed Released Unknown Completed Failed Absent Corrupt"),
];

/// Runs batches of `cases` sequences until every reply has been covered. `place_of` returns the location of an
/// identity's record in the store.
fn in_lockstep<P: Place>(cases: u32, runtime: &Runtime, store: &impl Store, place_of: impl Fn(&str) -> P) {
    let case = Cell::new(0);
    let met = RefCell::new(BTreeSet::new());
    for round in 0..20 {
        let rng_seed = match ProptestConfig::default().rng_seed {
            RngSeed::Fixed(seed) => RngSeed::Fixed(seed.wrapping_add(round)),
            RngSeed::Random => RngSeed::Fixed(round),
        };
        let config = ProptestConfig { cases, rng_seed, failure_persistence: None, ..ProptestConfig::default() };
        // `proptest!` would replace the seed with that of the environment, and repeat the same cases in every round.
        let result = TestRunner::new(config).run(&sequence(), |actions| {
            case.set(case.get() + 1);
            let mut met = met.borrow_mut();
            let intent = Intent::of(&format!("case {}", case.get()));
            let place = place_of(intent.identity.text());
            let mut world = World::new(runtime, store, place, intent, &mut met);
            for action in actions {
                world.act(action);
            }
            Ok(())
        });
        result.unwrap_or_else(|failure| panic!("{failure}"));
        if unmet(&met.borrow()).is_empty() {
            return;
        }
    }
    panic!("these replies were never observed: {:?}", unmet(&met.borrow()));
}

fn unmet(met: &BTreeSet<String>) -> Vec<String> {
    let replies = REPLIES.iter().flat_map(|(verb, words)| words.split(' ').map(move |word| format!("{verb} {word}")));
    replies.filter(|reply| !met.contains(reply)).collect()
}
