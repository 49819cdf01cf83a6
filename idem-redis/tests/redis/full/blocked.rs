//! Operators and `recover` can settle blocked keys on a full server, with the documented ACL permissions.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use idem_core::protocol::{AmendReply, Expected, InspectReply, Inspection, ResolveReply, Status};
use idem_core::{Attempt, Engine, Error, ErrorKind, Fence, Identity, Key};
use idem_redis::RedisStoreBuilder;
use test_support::{Cluster, RedisServer, expect_within};

use crate::callers::MAX_WAIT;
use crate::servers::{patient, reply, run, server};

const DOCUMENT: &str = include_str!("../../../../docs/operating-redis.md");
const HOUR: Duration = Duration::from_hours(1);

/// Creates the documented user on each server, with the `extra` permissions, and connects as that user.
fn restricted(servers: &[&RedisServer], extra: &str) -> Engine {
    let acl = DOCUMENT.lines().find(|line| line.starts_with("ACL SETUSER")).expect("the documented user");
    for server in servers {
        run(server, format!("{acl} {extra}").trim_end());
    }
    let url = servers[0].url().replace("redis://", "redis://app:password@");
    patient(RedisStoreBuilder::from_url(&url).unwrap().allow_data_loss().build().unwrap())
}

fn limit_memory(servers: &[&RedisServer], bytes: u64) {
    for server in servers {
        run(server, &format!("CONFIG SET maxmemory {bytes}"));
    }
}

fn identity(order: &str) -> Identity {
    Identity::new("pay", None, &Key::of(order).unwrap())
}

/// Calls the operation `pay`, which returns 1 if it runs.
async fn pay(engine: &Engine, order: &str) -> Result<u32, ErrorKind> {
    let call = engine.operation("pay").key(order).at_most_once();
    call.run(async |_| Ok::<_, Error>(1)).await.map_err(|error| error.kind())
}

async fn known(engine: &Engine, order: &str) -> Inspection {
    let InspectReply::Known(known) = engine.read(&identity(order)).await.unwrap().reply else { panic!("no record") };
    known
}

async fn block(engine: &Engine, order: &str) -> (Identity, Fence) {
    let call = engine.operation("pay").key(order).at_most_once();
    assert_eq!(call.run(async |_| Err::<u32, _>(None::<Error>)).await, Err(None));
    (identity(order), known(engine, order).await.fence)
}

async fn assert_resolves(engine: &Engine, servers: &[&RedisServer]) {
    let [paid, declined, repeated, rejected] = ["paid", "declined", "repeated", "rejected"];
    let blocked = join_all([paid, declined, repeated, rejected].map(|order| block(engine, order))).await;
    let resolve = |index: usize| engine.resolve(&blocked[index].0, blocked[index].1);
    limit_memory(servers, 1);
    assert_eq!(resolve(0).completed(&2).await, Ok(ResolveReply::Resolved));
    assert_eq!(resolve(1).retention(HOUR).failed(&"declined".to_owned()).await, Ok(ResolveReply::Resolved));
    assert_eq!(resolve(2).run_again().await, Ok(ResolveReply::Resolved));
    assert_eq!(resolve(3).rejected().await, Ok(ResolveReply::Resolved));

    assert_eq!(pay(engine, paid).await, Ok(2));
    let failed = known(engine, declined).await;
    assert!(failed.status == Status::Failed && failed.expires_in.unwrap() <= HOUR, "{failed:?}");
    for order in ["new", repeated, rejected] {
        assert_matches!(pay(engine, order).await, Err(ErrorKind::Store(_)), "{order}");
    }
    limit_memory(servers, 0);
    assert_eq!((pay(engine, repeated).await, pay(engine, rejected).await), (Ok(1), Ok(1)));
}

async fn assert_amends(engine: &Engine, servers: &[&RedisServer]) {
    let order = "amended";
    let (id, _) = block(engine, order).await;
    let amend = async || engine.amend(&id, Expected::of(&known(engine, order).await));
    limit_memory(servers, 1);
    assert_matches!(amend().await.completed(&2).await, Ok(AmendReply::Amended(_)));
    assert_eq!(pay(engine, order).await, Ok(2));
    assert_matches!(amend().await.erase().await, Ok(AmendReply::Amended(_)));
    assert_eq!(pay(engine, order).await, Err(ErrorKind::ResultNotKept));
    assert_matches!(amend().await.unknown().await, Ok(AmendReply::Amended(_)));
    assert_eq!(pay(engine, order).await, Err(ErrorKind::UnknownOutcome));
    assert_matches!(amend().await.forget().await, Ok(AmendReply::Amended(_)));
    assert_eq!(known(engine, order).await.status, Status::Released);

    let imported = engine.amend(&identity("imported"), Expected::Absent).completed(&2).await;
    assert_matches!(imported.map_err(|error| error.kind()), Err(ErrorKind::Store(_)));
    limit_memory(servers, 0);
}

async fn assert_recovers(engine: &Engine, servers: &[&RedisServer]) {
    for (order, found, result) in [("found", Some(2), 2), ("not found", None, 3)] {
        block(engine, order).await;
        limit_memory(servers, 1);
        let call = engine.operation("pay").key(order).recover(async || Ok(found)).at_once();
        assert_eq!(call.run(async |_: Attempt| Ok::<_, Error>(3)).await, Ok(result));
        assert_eq!(pay(engine, order).await, Ok(result));
        limit_memory(servers, 0);
    }
}

async fn assert_settles(servers: &[&RedisServer], extra: &str) {
    let engine = restricted(servers, extra);
    assert_resolves(&engine, servers).await;
    assert_amends(&engine, servers).await;
    assert_recovers(&engine, servers).await;
}

#[tokio::test]
async fn blocked_keys_are_settled_on_a_full_server() {
    let server = server();
    assert_settles(&[&server], "").await;
}

#[tokio::test]
async fn blocked_keys_are_settled_on_a_full_cluster() {
    let cluster = Cluster::start(3, 0).unwrap();
    assert_settles(&cluster.masters.iter().collect::<Vec<_>>(), "+cluster|slots +asking").await;
}

fn used_memory(server: &RedisServer) -> u64 {
    let info = server.info("memory");
    info.lines().find_map(|line| line.strip_prefix("used_memory:")).unwrap().trim().parse().unwrap()
}

#[tokio::test]
async fn a_short_retention_frees_the_memory_of_blocked_keys() {
    let server = server();
    let engine = restricted(&[&server], "");
    let resolve = async |(id, fence): &(Identity, Fence)| {
        let resolving = engine.resolve(id, *fence).retention(Duration::from_millis(1));
        assert_eq!(resolving.completed(&2).await, Ok(ResolveReply::Resolved));
    };
    // The first use of a script or a command takes memory that is never freed.
    resolve(&block(&engine, "first").await).await;
    let empty = used_memory(&server);
    let orders: Vec<_> = (0..2_000).map(|order| format!("{order:0100}")).collect();
    let mut blocked = Vec::new();
    for chunk in orders.chunks(20) {
        blocked.extend(join_all(chunk.iter().map(|order| block(&engine, order))).await);
    }
    let limit = empty.midpoint(used_memory(&server));
    limit_memory(&[&server], limit);
    assert_matches!(pay(&engine, "new").await, Err(ErrorKind::Store(_)));

    for chunk in blocked.chunks(20) {
        join_all(chunk.iter().map(&resolve)).await;
    }
    expect_within(MAX_WAIT, || !reply(&server, "INFO keyspace").contains("db0") && used_memory(&server) < limit);
    assert_eq!(pay(&engine, "new").await, Ok(1));
}
