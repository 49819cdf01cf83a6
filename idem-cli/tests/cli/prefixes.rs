//! An operator who has set only `IDEM_URL`, although the service has a prefix.

use serde_json::Value;
use test_support::RedisServer;

use crate::support::{Shell, leave_unknown, pay, postgres, redis, with_prefix};

const HINT: &str = "set IDEM_PREFIX";

/// Commands that scan the store, and their exit codes if they find nothing in the right place.
const SCANS: [(i32, &str); 6] = [
    (0, "idem ls"),
    (0, "idem ls --operation pay"),
    (0, "idem stats"),
    (0, "idem ls --within-scope acme --status completed,failed --json | idem resolve --from - --erase --yes"),
    (3, "idem show pay::missing"),
    (3, "idem resolve pay::missing --fence 1 --rejected --yes"),
];

const CREATE: &str = "idem resolve --operation pay --key b --expect absent --completed 1 --retention 1d";
const CREATE_BATCH: &str = r#"echo '{"id": "pay::c", "status": "absent"}' |
    idem resolve --from - --expect absent --completed 1 --retention 1d"#;

#[tokio::test]
async fn a_scan_fails_and_names_the_option_if_the_default_prefix_is_empty() {
    let server = RedisServer::start().unwrap();
    pay(&with_prefix(&server).0, "a", 1).await.unwrap();
    let shell = Shell::new(server.url());
    for (code, line) in SCANS {
        shell.prints(3, line, HINT);
        assert_eq!(shell.exits(3, &format!("({line}) 2>/dev/null")), "");
        for prefix in ["idem", "other"] {
            let with_option = shell.exits(code, &format!("export IDEM_PREFIX={prefix}; {line}"));
            assert!(!with_option.contains(HINT), "{line}");
        }
    }
    shell.exits(0, "idem ls --prefix idem");
    let printed = shell.exits(3, "idem ls --json");
    let objects: Vec<Value> = printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(objects.last().unwrap()["error"], "not_found");
}

#[tokio::test]
async fn the_remedy_for_a_missing_prefix_reaches_every_command_of_a_pipeline() {
    let server = RedisServer::start().unwrap();
    let (engine, _) = with_prefix(&server);
    pay(&engine, "a", 1).await.unwrap();
    let shell = Shell::new(server.url());
    let erase = "idem ls --status completed --json | idem resolve --from - --erase --yes";
    for (code, line) in [(3, erase), (0, &format!("{erase} --prefix shop"))] {
        let printed = shell.exits(code, line);
        assert!(printed.contains(HINT) && !printed.contains("--prefix"), "{printed}");
    }
    pay(&engine, "a", 1).await.unwrap();
    shell.exits(0, &format!("export IDEM_PREFIX=shop; {erase}"));
    pay(&engine, "a", 1).await.unwrap_err();
}

#[tokio::test]
async fn one_record_among_many_other_keys_confirms_the_default_prefix() {
    let (server, engine, shell) = redis();
    server.accepts(&["EVAL", "for i = 1, 200000 do redis.call('SET', i, '') end", "0"]).unwrap();
    pay(&engine, "a", 1).await.unwrap();
    shell.exits(0, "idem ls --operation ship");
    shell.exits(0, &format!("{CREATE} --yes"));
}

#[tokio::test]
async fn the_default_prefix_is_checked_as_far_as_the_user_may_list_it() {
    let (server, engine, _) = redis();
    let shell = Shell::new(server.url().replace("//", "//ops:password@"));
    pay(&engine, "a", 1).await.unwrap();
    server.accepts(&["ACL", "SETUSER", "ops", "on", ">password", "~idem:{ship:*", "+@all"]).unwrap();
    shell.exits(0, "idem ls --operation ship");

    server.accepts(&["ACL", "SETUSER", "ops", "allkeys", "-scan"]).unwrap();
    shell.prints(1, &format!("{CREATE} --yes"), HINT);
    shell.prints(0, &format!("{CREATE} --yes --prefix idem"), "is now completed");
}

#[tokio::test]
async fn the_default_prefix_is_not_questioned_if_it_has_records() {
    let (_server, engine, shell) = redis();
    pay(&engine, "a", 1).await.unwrap();
    let misses =
        [(0, "idem ls --status unknown"), (0, "idem ls --operation pay --key b"), (0, "idem ls --operation ship")];
    for (code, line) in SCANS.into_iter().chain(misses) {
        assert!(!shell.exits(code, line).contains(HINT), "{line}");
    }
    let erase = format!("idem resolve {} --erase --yes", shell.target("pay::a"));
    for line in [&erase, "idem ls --json | idem resolve --from - --erase --dry-run"] {
        assert!(!shell.exits(0, line).contains(HINT), "{line}");
    }
}

#[tokio::test]
async fn a_record_is_created_under_the_default_prefix_only_beside_others_of_its_operation() {
    let (server, engine, shell) = redis();
    leave_unknown(&engine, "audit", "a").await;
    let mixed = r#"printf '{"id": "%s::c", "status": "absent"}' audit pay |
        idem resolve --from - --expect absent --completed 1 --retention 1d"#;
    for command in [CREATE, CREATE_BATCH, mixed] {
        shell.prints(3, &format!("{command} --yes"), &format!("no records of the operation pay; {HINT}"));
    }
    shell.prints(3, &format!("{CREATE_BATCH} --dry-run"), HINT);
    assert_eq!(shell.json("idem ls").len(), 1);

    let (_, with_option) = with_prefix(&server);
    for command in [CREATE, CREATE_BATCH] {
        assert!(!with_option.exits(0, &format!("{command} --yes")).contains(HINT));
    }
    for command in [&format!("{CREATE} --prefix idem"), CREATE_BATCH, &CREATE.replace("--key b", "--key d")] {
        assert!(!shell.exits(0, &format!("{command} --yes")).contains(HINT));
    }
    assert_eq!(shell.json("idem ls --operation pay").len(), 3);
}

#[test]
fn doctor_names_the_option_to_a_user_who_is_limited_to_the_services_prefix() {
    let server = RedisServer::start().unwrap();
    server.accepts(&["ACL", "SETUSER", "app", "on", ">password", "~shop:*", "+@all"]).unwrap();
    let shell = Shell::new(server.url().replace("//", "//app:password@"));
    shell.prints(1, "idem doctor", HINT);
    shell.exits(0, "idem doctor --prefix shop");
    assert!(!Shell::new(server.url()).exits(0, "idem doctor").contains(HINT));
}

#[test]
fn doctor_does_not_blame_the_prefix_for_a_wrong_password_or_an_outage() {
    let (server, _, shell) = redis();
    let stranger = Shell::new(server.url().replace("//", "//app:wrong@"));
    assert!(!stranger.exits(1, "idem doctor").contains(HINT));
    server.kill().unwrap();
    assert!(!shell.exits(1, "idem doctor").contains(HINT));
}

#[test]
fn doctor_names_the_schema_that_it_checked_on_postgres() {
    let Some(server) = postgres() else { return };
    server.psql(&format!("CREATE SCHEMA shop; SET search_path = shop; {}", idem::postgres::SCHEMA)).unwrap();
    assert!(include_str!("../../../docs/cli.md").contains("`?options=-csearch_path%3Dshop`"));
    for (query, schema) in [("", "public"), ("?options=-csearch_path%3Dshop", "shop")] {
        let shell = Shell::new(format!("{}{query}", server.url()));
        shell.prints(0, "idem doctor >/dev/null", &format!("in the schema {schema}."));
    }
}

#[test]
fn postgres_is_never_told_to_use_a_prefix() {
    let Some(server) = postgres() else { return };
    let shell = Shell::new(server.url());
    for (code, line) in SCANS.into_iter().chain([(0, &*format!("{CREATE} --yes"))]) {
        assert!(!shell.exits(code, line).contains(HINT), "{line}");
    }
}

#[test]
fn doctor_names_the_store_and_prefix_on_standard_error() {
    let (server, _, shell) = redis();
    let (_, with_option) = with_prefix(&server);
    for (shell, prefix) in [(&shell, "idem"), (&with_option, "shop")] {
        shell.prints(0, "idem doctor >/dev/null", &format!("Checking {} (prefix {prefix}).", server.url()));
        assert!(!shell.exits(0, "idem doctor 2>/dev/null").contains("prefix"));
    }
}
