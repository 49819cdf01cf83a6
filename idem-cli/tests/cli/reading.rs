//! `ls`, `stats` and `show`.

use idem::{Codec, Engine, Policy, RedisStore};
use serde_json::json;

use crate::support::{PATIENCE, leave_unknown, pay, redis};

#[tokio::test]
async fn every_listed_id_can_be_pasted_into_a_shell() {
    let (_server, engine, shell) = redis();
    let long = "x".repeat(300);
    let keys = ["a b", "it's", "$(false);`false`*", r"\u{41}\", "\x1b[2J\u{9b}\n", "\u{202e}cba", "注文", &long];
    for key in keys {
        leave_unknown(&engine, "shop::pay", key).await;
    }
    leave_unknown(&engine, "-\x1b", (["a", "b"], 7)).await;
    let listing = shell.exits(0, "idem ls");
    let mut printed = listing.clone() + &shell.exits(0, "idem ls --json && idem stats && idem stats --json");
    for row in listing.lines().skip(1) {
        let [.., fence, id] = row.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{row}") };
        printed += &shell.exits(0, &format!("idem show {id} && idem forget {id} --fence {fence} --yes"));
    }
    assert!(!printed.contains(['\x1b', '\u{9b}', '\u{202e}']), "{printed:?}");
    assert_eq!(shell.json("idem ls --status released").len(), keys.len() + 1);
    for name in ["shop::pay", "shop%3A%3Apay"] {
        assert_eq!(shell.json(&format!("idem ls --operation {name}")).len(), keys.len());
    }
}

#[tokio::test]
async fn filters_and_counts_span_pages() {
    let (server, engine, shell) = redis();
    let record = "1Cj1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka7";
    let fill = "for i = 1, 1500 do redis.call('SET', 'idem:{old::' .. i .. '}', ARGV[1]) end";
    server.accepts(&["EVAL", fill, "0", record]).unwrap();
    server.accepts(&["SET", "idem:{pay::broken}", "?"]).unwrap();
    pay(&engine, "a", 1).await.unwrap();
    leave_unknown(&engine, "pay", "b").await;
    for (filter, count) in [
        ("", 1503),
        ("--operation pay", 3),
        ("--operation pa", 0),
        ("--status unknown,corrupt", 2),
        ("--status completed --older-than 1h", 1500),
    ] {
        assert_eq!(shell.json(&format!("idem ls {filter}")).len(), count, "{filter}");
        let totals = shell.json(&format!("idem stats {filter}")).into_iter().map(|row| row["total"].as_u64().unwrap());
        assert_eq!(totals.sum::<u64>(), count as u64, "{filter}");
    }
    let table = [
        "OPERATION  UNKNOWN  COMPLETED  CORRUPT  TOTAL\n",
        "old              0       1500        0   1500\n",
        "pay              1          1        1      3\n",
        "(all)            1       1501        1   1503\n",
    ];
    assert_eq!(shell.exits(0, "idem stats"), table.concat());
    assert_eq!(shell.show("old::1")["started_at"], "2025-11-30T12:32:16Z");
    assert_eq!(shell.show("pay::broken")["status"], "corrupt");
    shell.exits(4, "idem forget pay::broken --fence 1 --yes");
    shell.exits(3, "idem show pay::absent");
}

#[tokio::test]
async fn results_of_every_codec_are_printed_only_on_request() {
    let (server, _, shell) = redis();
    let value = "secret\x1b\u{9b}\u{202e}\u{e0001}".repeat(100);
    for (key, codec, threshold) in [
        ("j", Codec::Json, 9999),
        ("jz", Codec::Json, 0),
        ("m", Codec::MessagePack, 9999),
        ("mz", Codec::MessagePack, 0),
    ] {
        let builder = Engine::builder(RedisStore::from_url(&server.url()).unwrap()).store_timeout(PATIENCE);
        let engine = builder.codec(codec).policy(Policy::new().compress_above(threshold)).build().unwrap();
        pay(&engine, key, value.clone()).await.unwrap();
        for show in [format!("idem show pay::{key}"), format!("idem show pay::{key} --json")] {
            assert!(!shell.exits(0, &show).contains("secret"));
            let printed = shell.exits(0, &format!("{show} --result"));
            assert_eq!(printed.matches("secret").count(), 100);
            assert!(printed.is_ascii() && !printed.contains('\x1b'), "{printed:?}");
        }
    }
    let compressed = shell.show("pay::jz");
    assert!(compressed["result_bytes"].as_u64().unwrap() < 100);
    assert_eq!(compressed["result"], json!({"format": "json", "value": value}));
}

#[tokio::test]
async fn a_closed_pipe_does_not_change_the_exit_code() {
    let (_server, engine, shell) = redis();
    pay(&engine, "a", 1).await.unwrap();
    let commands =
        ["ls", "ls --json", "stats", "show pay::a", "completions bash", "--help"].map(|command| (command, 0));
    for (command, code) in commands.into_iter().chain([("doctor --require host_crash", 5)]) {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = shell.command(&format!("idem {command}")).stdout(writer).output().unwrap();
        assert_eq!((output.status.code(), output.stderr.is_empty()), (Some(code), code == 0), "{command}");
    }
}

#[tokio::test]
async fn a_line_break_in_a_name_or_an_argument_forges_no_line() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay\nforged", "a\nforged").await;
    shell.write("file", r#"{"id":"a%0Aforged::a","status":"absent","completed":1}"#);
    let absent = "--expect absent --retention 1d --yes";
    for (code, arguments) in [
        (0, "stats"),
        (0, "show --operation 'pay\nforged' --key 'a\nforged' --downstream 'b\nforged'"),
        (3, &format!("resolve --from file {absent}")),
        (2, "show 'a\nforged'"),
        (2, "ls --status 'a\nforged'"),
        (2, "show '--a\nforged'"),
        (2, "'a\nforged'"),
    ] {
        let printed = shell.exits(code, &format!("idem {arguments}"));
        assert!(printed.contains(r"\u{a}forged") && !printed.contains("\nforged"), "{printed}");
    }
    assert!(!shell.exits(2, "idem show 'redis://ops:hunter2@host\n/0'").contains("hunter2"));
}

#[tokio::test]
async fn a_file_of_half_a_megabyte_is_replayed_and_shown() {
    crate::support::on_every_store(async |shop, shell| {
        let file = test_support::noise(500_000);
        for _ in 0..2 {
            let body = async |_| {
                shop.charge("order");
                Ok::<_, idem::Error>(file.clone())
            };
            assert!(shop.engine.operation("render").key("order").run(body).await.unwrap() == file);
        }
        assert!(shell.show("render::order").to_string().contains(&serde_json::to_string(&file).unwrap()));
    })
    .await;
}
