//! Finding a record from what a support ticket contains.

use idem::{Error, ProviderReply};
use serde_json::json;
use test_support::{RedisServer, expect_within};

use crate::support::{PATIENCE, Shell, connect, leave_unknown, on_every_store, pay, postgres, redis};

#[tokio::test]
async fn raw_values_find_a_record() {
    on_every_store(async |shop, shell| {
        let long = "x".repeat(300);
        for order in ["gid://shop/Order/17", "100% {a} b", "-17", " 注文\t", "%3A", &long] {
            shop.time_out(order, true).await;
            let lookup = format!("--operation pay --key '{order}'");
            assert_eq!(shell.json(&format!("idem ls --key '{order}'"))[0]["id"], shell.show(&lookup)["id"]);
            shell.exits(0, &format!("idem resolve {} --completed 7 --yes", shell.target(&lookup)));
            assert_eq!(shop.pay(order).await, Ok(7));
        }
        let missing = shell.exits(3, "idem show pay::gid://shop/Order/17");
        let place = shell.url.strip_prefix("sqlite:").unwrap_or("127.0.0.1");
        assert!(missing.contains(place) && missing.contains("saw 6 records, 6 of this operation"), "{missing}");
        shell.prints(0, "idem ls --operation pay --key 17", "saw 6 records of this operation");
        shell.prints(0, "idem stats --operation py --json", "saw 6 records, 0 of this operation");
        shell.prints(0, "idem ls --key-prefix xxx", "Skipped 1 record with a hashed ID");
    })
    .await;
}

#[tokio::test]
async fn scopes_composite_keys_and_prefixes_find_a_record() {
    let (_server, engine, shell) = redis();
    let call = engine.operation("shop::ship").scope(&("eu", "a:b")).key(&("gid://17", 2));
    let sent = call.run(async |attempt| Ok::<_, Error>(attempt.downstream_key("stripe"))).await.unwrap();
    leave_unknown(&engine, "merge", (["a", "b"], "c")).await;
    leave_unknown(&engine, "hook", format!("evt:1@{:032x}", 7)).await;
    leave_unknown(&engine, "hook", format!("evt:12@{:032x}", 7)).await;

    let lookup = "--operation shop::ship --scope eu --scope a:b --key gid://17 --key 2 --downstream stripe";
    let shown = shell.show(lookup);
    assert_eq!((&shown["scope"], &shown["key"]), (&json!(["eu", "a:b"]), &json!(["gid://17", "2"])));
    assert_eq!(shown["downstream_key"], sent);
    for command in ["ls", "show"] {
        shell.prints(0, &format!("idem {command} {lookup}"), &sent);
    }
    for (filter, count) in [
        ("--key gid://17 --key 2", 1),
        ("--key gid://17", 0),
        ("--scope eu --scope a:b", 1),
        ("--scope eu", 0),
        ("--key a --key b --key c", 1),
        ("--key-prefix evt:1@", 1),
        ("--key-prefix evt:1", 2),
        ("--key-prefix 2", 1),
        ("--newer-than 1h", 4),
        ("--newer-than 1ns", 0),
    ] {
        assert_eq!(shell.json(&format!("idem ls {filter}")).len(), count, "{filter}");
    }
    shell.prints(0, "idem ls --prefix other", "(prefix other): saw 0 records");
    shell.prints(2, "idem show --operation pay --key ' '", "blank");
    shell.prints(2, "idem show", "required");
}

/// `shell` leads to a replica that has `pay::old`, but not `pay::new`.
fn is_named_as_a_replica(shell: &Shell) {
    for command in ["ls", "stats --json", "ls --key new", "show pay::old"] {
        shell.prints(0, &format!("idem {command}"), "is a replica");
    }
    for command in ["show pay::new", "resolve pay::new --expect absent --completed 1 --retention 1d --yes"] {
        shell.prints(1, &format!("idem {command}"), "is a replica");
    }
}

#[tokio::test]
async fn a_stale_redis_replica_does_not_say_that_a_record_is_absent() {
    let (primary, engine, _) = redis();
    let replica = RedisServer::start().unwrap();
    pay(&engine, "old", 1).await.unwrap();
    replica.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).unwrap();
    expect_within(PATIENCE, || replica.is_in_sync());
    replica.accepts(&["CONFIG", "SET", "masterauth", "outdated"]).unwrap();
    primary.accepts(&["CLIENT", "KILL", "TYPE", "replica"]).unwrap();
    pay(&engine, "new", 1).await.unwrap();
    is_named_as_a_replica(&Shell::new(replica.url()));
    assert_eq!(pay(&engine, "new", 2).await, Ok(1));
}

#[tokio::test]
async fn a_stale_postgres_standby_does_not_say_that_a_record_is_absent() {
    let Some(primary) = postgres() else { return };
    let engine = connect(&primary.url());
    pay(&engine, "old", 1).await.unwrap();
    let standby = primary.replica().unwrap();
    standby.psql("SELECT pg_wal_replay_pause()").unwrap();
    expect_within(PATIENCE, || standby.psql("SELECT pg_get_wal_replay_pause_state()").unwrap() == "paused");
    pay(&engine, "new", 1).await.unwrap();
    is_named_as_a_replica(&Shell::new(standby.url()));
    assert_eq!(pay(&engine, "new", 2).await, Ok(1));
}

#[tokio::test]
async fn a_scope_finds_the_records_of_nested_layers() {
    let (_server, engine, shell) = redis();
    let layers = [("a", ["acme", "acme"]), ("b", ["", "acme"]), ("c", ["acme", "ann"]), ("d", ["other", "acme"])];
    for (key, scopes) in layers {
        let call = engine.operation("api").scope(&("nested", scopes.to_vec())).key(key);
        call.run(async |_| Ok::<_, Error>(())).await.unwrap();
    }
    let mut keys: Vec<_> =
        shell.json("idem ls --scope acme").iter().map(|record| record["key"][0].to_string()).collect();
    keys.sort();
    assert_eq!(keys, [r#""a""#, r#""b""#, r#""c""#]);
}

#[tokio::test]
async fn an_operator_finds_the_key_in_doubt_and_rejects_its_attempt() {
    on_every_store(async |shop, shell| {
        // Makes a request that is declined or gets a 500, and returns its provider key.
        let send = async |cents: u32, is_declined: bool| {
            let mut sent = String::new();
            let errors = idem::call::Errors::new().unknown(Option::<Error>::is_none);
            let call = shop.engine.operation("pay").key("a").fingerprint(&cents);
            let call = call.errors(if is_declined { idem::call::Errors::new() } else { errors });
            let body = async |attempt: idem::Attempt| {
                let request = |key| {
                    sent = key;
                    async { Err::<u32, Option<Error>>(None) }
                };
                let reply = if is_declined { ProviderReply::Declined } else { ProviderReply::Failed };
                attempt.with_stable_provider_key("stripe", request, |_| reply).await
            };
            assert_eq!(call.run(body).await, Err(None));
            sent
        };
        let declined = send(4200, true).await;
        let in_doubt = send(4200, false).await;
        assert_eq!(in_doubt, format!("{declined}-1"));
        shell.prints(0, "idem show pay::a --downstream stripe", &format!("{in_doubt} to stripe"));
        assert_eq!(shell.json("idem ls --operation pay --downstream stripe")[0]["downstream_key"], in_doubt);

        let reject = format!("idem resolve {} --rejected --yes", shell.target("pay::a"));
        shell.exits(2, &format!("{reject} --retention 1d"));
        for _ in 0..2 {
            shell.prints(0, &reject, "is now released");
        }
        assert_eq!(send(3900, false).await, format!("{declined}-2"));
        shell.exits(4, &reject);

        shell.exits(0, "idem ls --status unknown --json | idem resolve --from - --rejected --yes");
        assert_eq!(shop.pay("a").await, Ok(1));
    })
    .await;
}
