//! `--downstream` with many records, and for users with few permissions.

use futures_util::future::join_all;
use idem::{Attempt, Engine, Error, Identity, ProviderReply};
use serde_json::Value;
use test_support::RedisServer;

use crate::support::{Shell, connect, on_every_store, pay, postgres, redis};

/// Completes `count` calls of the operation `pay`.
async fn pay_many(engine: &Engine, count: u32) {
    let calls = (0..count).map(async |order| pay(engine, &order.to_string(), 1).await.unwrap());
    join_all(calls).await;
}

/// Makes a call whose request is declined, which advances its provider key.
async fn decline(engine: &Engine, order: &str) {
    let request = async |_| Err::<u32, Option<Error>>(None);
    let body =
        async |attempt: Attempt| attempt.with_stable_provider_key("stripe", request, |_| ProviderReply::Declined).await;
    assert_eq!(engine.operation("pay").key(order).run(body).await, Err(None));
}

fn first_key(id: &str) -> String {
    Identity::from_text(id).unwrap().downstream_key("stripe")
}

fn sorted_ids(records: &[Value]) -> Vec<&str> {
    let mut ids: Vec<_> = records.iter().map(|record| record["id"].as_str().unwrap()).collect();
    ids.sort_unstable();
    ids
}

/// Returns a counter from `INFO`, whose name ends with its separator.
fn statistic(server: &RedisServer, name: &str) -> u32 {
    let info = server.info("all");
    info.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
}

#[tokio::test]
async fn each_record_is_listed_with_its_own_key() {
    on_every_store(async |shop, shell| {
        shop.pay("a").await.unwrap();
        pay_many(&shop.engine, 20).await;
        for order in ["declined-1", "declined-2"] {
            decline(&shop.engine, order).await;
        }
        let plain = shell.json("idem ls --operation pay");
        let listed = shell.json("idem ls --operation pay --downstream stripe");
        assert_eq!(listed.len(), 23);
        // Two scans need not return the records in the same order.
        assert_eq!(sorted_ids(&listed), sorted_ids(&plain));
        for record in &listed {
            let id = record["id"].as_str().unwrap();
            let number = if id.contains("declined") { "-1" } else { "" };
            assert_eq!(record["downstream_key"], first_key(id) + number);
        }
        assert!(plain.iter().all(|record| record.get("downstream_key").is_none()));
    })
    .await;
}

#[tokio::test]
async fn the_reads_of_a_page_share_round_trips() {
    let (server, engine, shell) = redis();
    pay_many(&engine, 400).await;
    let before = statistic(&server, "total_reads_processed:");
    assert_eq!(shell.json("idem ls --downstream stripe").len(), 400);
    let socket_reads = statistic(&server, "total_reads_processed:") - before;
    assert!(socket_reads < 200, "{socket_reads}");
}

#[tokio::test]
async fn a_user_who_may_read_only_one_operation_gets_null_keys_and_a_note() {
    let (server, engine, shell) = redis();
    pay_many(&engine, 400).await;
    decline(&engine, "a").await;
    server.accepts(&["ACL", "SETUSER", "ops", "on", ">password", "~idem:{pay:*", "+@all"]).unwrap();
    let limited = Shell::new(shell.url.replace("//", "//ops:password@"));

    let listed = limited.json("idem ls --operation pay --downstream stripe");
    assert_eq!(listed.len(), 401);
    assert!(listed.iter().all(|record| record.get("downstream_key") == Some(&Value::Null)));
    assert!(statistic(&server, "errorstat_NOPERM:count=") < 200, "the reads stop after a denial");
    assert_eq!(limited.show("pay::a --downstream stripe").get("downstream_key"), Some(&Value::Null));

    for command in ["ls --operation pay", "show pay::a", "ls --operation pay --json", "show pay::a --json"] {
        let text = limited.exits(0, &format!("idem {command} --downstream stripe 2>notes"));
        assert!(text.contains("pay::a") && !text.contains(&first_key("pay::a")), "{text}");
        assert_eq!(limited.read("notes").matches("idem.provider_key").count(), 1);
    }
}

#[tokio::test]
async fn a_read_that_fails_for_another_reason_fails_the_command() {
    let (server, engine, shell) = redis();
    pay(&engine, "a", 1).await.unwrap();
    let counter = format!("idem:{{idem.provider_key::{}}}", first_key("pay::a"));
    server.accepts(&["SET", &counter, "garbage"]).unwrap();
    for command in ["ls --operation pay", "show pay::a"] {
        shell.prints(1, &format!("idem {command} --downstream stripe"), "corrupt");
    }
}

#[tokio::test]
async fn a_postgres_role_with_few_connections_can_list_keys() {
    let Some(server) = postgres() else { return };
    pay_many(&connect(&server.url()), 30).await;
    server.psql("CREATE ROLE ops LOGIN CONNECTION LIMIT 4; GRANT SELECT ON idem_records TO ops").unwrap();
    let shell = Shell::new(server.url().replace("//postgres@", "//ops@"));
    let listed = shell.json("idem ls --downstream stripe --timeout 1m");
    assert_eq!(listed.iter().filter(|record| record["downstream_key"].is_string()).count(), 30);
}
