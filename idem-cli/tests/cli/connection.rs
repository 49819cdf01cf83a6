//! Connection options, `doctor` and help.

use idem::redis::RedisStoreBuilder;
use test_support::postgres::PgBouncer;
use test_support::{MASTER_NAME, Postgres, RedisServer, Sentinels, expect_within, free_port};

use crate::support::{PATIENCE, Shell, connect, engine, pay, postgres, redis};

#[test]
fn help_needs_no_store_and_commands_have_no_default_one() {
    let shell = Shell::new("");
    for command in ["doctor", "ls", "stats", "show", "resolve", "forget", "completions"] {
        let help = shell.exits(0, &format!("idem {command} --help"));
        assert!(help.split_once("Example").unwrap().1.contains(&format!("idem {command}")), "{help}");
    }
    for name in ["bash", "zsh", "fish"] {
        shell.prints(0, &format!("idem completions {name}"), "older-than");
    }
    shell.prints(2, "idem ls", "IDEM_URL");
    shell.prints(2, "unset IDEM_URL; idem doctor", "IDEM_URL");
}

#[test]
fn doctor_says_whether_the_store_would_refuse_a_payment() {
    let server = RedisServer::builder().without_aof().start().unwrap();
    let shell = Shell::new(server.url());
    shell.prints(0, "idem doctor", "neither an AOF");
    assert_eq!(shell.json("idem doctor")[0]["payments"]["accepted"], false);
    shell.prints(5, "idem doctor --require payments", "the store refuses payments");
    shell.exits(5, "idem doctor --require payments --allow-eviction");
    shell.prints(0, "idem doctor --require payments --allow-data-loss", "accepted");

    // No grade decides the verdict.
    server.accepts(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).unwrap();
    shell.exits(5, "idem doctor --require full_memory --allow-data-loss");
    shell.exits(0, "idem doctor --require payments --allow-data-loss");
    server.accepts(&["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    shell.prints(5, "idem doctor --require payments --allow-data-loss", "evicts records");
    shell.exits(0, "idem doctor --require payments --allow-data-loss --allow-eviction");
    shell.prints(2, "idem doctor --url sqlite:idem.db --allow-eviction", "only apply to Redis");
}

#[test]
fn doctor_accepts_payments_on_a_server_that_limits_ttls_only_if_they_may_expire() {
    let server = RedisServer::builder().start().unwrap();
    let port = test_support::relay(&server, &[("process_supervised:no", "dragonfly_version:df1")]);
    let shell = Shell::new(format!("redis://127.0.0.1:{port}"));
    shell.prints(5, "idem doctor --require payments", "expire_unresolved");
    shell.prints(0, "idem doctor --require payments --expire-unresolved", "accepted");
}

#[test]
fn a_blocked_key_is_shown_as_lasting_until_it_is_resolved() {
    let (_server, _engine, shell) = redis();
    shell.exits(0, "idem resolve pay::a --expect absent --unknown --prefix idem --yes");
    shell.prints(0, "idem ls", "until resolved");
    shell.prints(0, "idem show pay::a", "until resolved");
    assert_eq!(shell.show("pay::a")["until_resolved"], true);
    shell.exits(0, &format!("idem resolve {} --completed 1 --yes", shell.target("pay::a")));
    assert_eq!(shell.show("pay::a")["until_resolved"], false);
}

#[test]
fn the_first_key_of_an_old_blocked_record_comes_with_a_note() {
    let (server, _engine, shell) = redis();
    shell.exits(0, "idem resolve pay::a --expect absent --unknown --prefix idem --yes");
    let commands = ["show pay::a", "show pay::a --json", "ls", "ls --json"];
    let notes =
        || commands.map(|it| shell.exits(0, &format!("idem {it} --downstream bank")).contains("followed by -1"));
    assert_eq!(notes(), [false; 4]);
    shell.prints(0, "idem show pay::a --downstream bank", "Sent as");
    // The fencing token is the time of the attempt, and this is one microsecond after 1970 began.
    server.accepts(&["SETRANGE", "idem:{pay::a}", "4", "----------0"]).unwrap();
    assert_eq!(notes(), [true; 4]);
    shell.prints(0, "idem show pay::a --downstream bank", "First key");
}

#[test]
fn doctor_fails_unless_the_requirements_are_met() {
    let server = RedisServer::builder().without_aof().start().unwrap();
    let shell = Shell::new(server.url());
    assert_eq!(shell.json("idem doctor --require full_memory")[0]["faults"]["server_crash"]["grade"], "loses");
    shell.prints(5, "idem doctor --require full_memory,server_crash", "survive: server_crash\n");
    shell.exits(2, "idem doctor --require meteor");
    shell.exits(2, "idem doctor --durability replicated:0");
    server.freeze().unwrap();
    shell.exits(1, "idem ls --timeout 200ms");
}

#[test]
fn passwords_are_never_printed() {
    let server = RedisServer::start().unwrap();
    server.accepts(&["ACL", "SETUSER", "ops", "on", ">hunter2", "~*", "+@all"]).unwrap();
    let host = format!("127.0.0.1:{}", server.port());
    let shell = Shell::new(format!("redis://ops:hunter2@{host}"));
    for (code, arguments) in [
        (0, "doctor"),
        (0, "ls --help"),
        (3, "ls"),
        (3, "show pay::a"),
        (2, "$IDEM_URL"),
        (2, "ls $IDEM_URL"),
        (2, "ls --timeout=$IDEM_URL"),
        (2, "ls --tls-ca $IDEM_URL"),
        (2, "ls --url x$IDEM_URL"),
        (2, "ls --url ops:hunter2@HOST"),
        (2, "ls --sentinels x$IDEM_URL"),
        (1, "doctor --url redis://ops:hunter22@HOST"),
        (1, "--url redis://ops:hunter22@HOST ls"),
        (2, "ls --url postgres://HOST/hunter2@HOST"),
        (2, "ls --url postgres://ops:hunter2@HOST?sslmode=x"),
        (2, "ls --url 'postgres://HOST?password=a&hunter2'"),
        (2, "ls --url postgres://ops:hunter2@HOST --prefix a"),
    ] {
        let printed = shell.exits(code, &format!("idem {}", arguments.replace("HOST", &host)));
        assert!(!printed.contains("hunter"), "{printed}");
    }
}

#[test]
fn a_suspect_url_or_prefix_causes_one_warning() {
    let (server, _, shell) = redis();
    server.accepts(&["XGROUP", "CREATE", "q", "g", "0", "MKSTREAM"]).unwrap();
    for (code, line, expected) in [
        (0, r#"idem doctor --url "$IDEM_URL?password=hunter2""#, "is ignored"),
        (3, r#"idem ls --url "$IDEM_URL?timeout=1""#, "is ignored"),
        (0, r#"idem redrive redis q --group g --broker "$IDEM_URL?timeout=1""#, "is ignored"),
        (0, r#"IDEM_PREFIX='"app"' idem doctor --json"#, "prefix includes quotes"),
        (3, r#"IDEM_PREFIX='"app"' idem show pay::a"#, "prefix includes quotes"),
        // The store is not ready, because the server is not a cluster node.
        (1, r#"IDEM_SEEDS="$IDEM_URL?timeout=1" idem doctor"#, "is ignored"),
    ] {
        let text = shell.exits(code, line);
        assert!(text.matches(expected).count() == 1 && !text.contains("hunter2"), "{line}\n{text}");
    }
    shell.prints(3, r#"idem ls --url "$IDEM_URL?db=0""#, &format!("No matching records in {} (prefix", shell.url));
    shell.prints(2, r#"idem ls --url "$IDEM_URL?db=2""#, "delete the parameter");
    shell.prints(2, r#"idem redrive redis q --group g --broker "$IDEM_URL?ssl=true""#, "rediss://");
}

#[test]
fn an_invalid_url_in_a_variable_is_explained() {
    let shell = Shell::new("redis://main");
    for (line, expected) in [
        (r#"IDEM_URL='"redis://:hunter2@cache"' idem doctor"#, "quotes"),
        (r#"IDEM_URL='"postgres://ops:hunter2@db/shop"' idem doctor"#, "quotes"),
        (r#"IDEM_SENTINELS='"redis://:hunter2@a,redis://:hunter2@b"' idem doctor"#, "quotes"),
        (r#"IDEM_BROKER_URL='"redis://:hunter2@cache"' idem redrive redis q --group g"#, "quotes"),
        ("IDEM_URL=redis://:hunter2/@cache idem doctor", "percent-encode"),
        ("IDEM_BROKER_URL=redis://:hunter2%ff@cache idem redrive redis q --group g", "percent-encode"),
    ] {
        let text = shell.exits(2, line);
        assert!(text.contains(expected) && !text.contains("hunter2"), "{line}\n{text}");
    }
}

#[tokio::test]
async fn finds_a_prefix_through_sentinels() {
    let servers = Sentinels::start(1).unwrap();
    let store = RedisStoreBuilder::from_url(&servers.primary.url()).unwrap().prefix("staging").build().unwrap();
    pay(&engine(store), "a", 1).await.unwrap();
    let shell = Shell::new(format!("redis://{MASTER_NAME}"));
    let idem = format!("idem --sentinels {}", servers.urls().join(","));
    assert_eq!(shell.json(&format!("{idem} ls --prefix staging"))[0]["id"], "pay::a");
    shell.exits(3, &format!("{idem} show pay::a"));
    shell.exits(5, &format!("{idem} doctor --require failover"));
    servers.servers().for_each(|server| server.accepts(&["CONFIG", "SET", "appendonly", "yes"]).unwrap());
    let failover = |level| shell.json(&format!("{idem} doctor --durability {level}"))[0]["faults"]["failover"].take();
    assert_ne!(failover("replicated:1"), failover("acknowledged"));
}

/// Returns a server that requires a client certificate, its `rediss://` URL, and its self-signed certificate and key.
fn tls_server() -> (RedisServer, String, [String; 2]) {
    let [certificate, key] = ["certificate", "key"]
        .map(|name| format!("{}/../idem-redis/tests/redis/tls/{name}.pem", env!("CARGO_MANIFEST_DIR")));
    let server = RedisServer::builder().option("tls-cert-file", &certificate).option("tls-key-file", &key);
    let server = server.option("tls-ca-cert-file", &certificate).start().unwrap();
    let port = free_port().unwrap();
    server.accepts(&["CONFIG", "SET", "tls-port", &port.to_string()]).unwrap();
    (server, format!("rediss://127.0.0.1:{port}"), [certificate, key])
}

#[test]
fn an_insecure_url_connects_to_a_self_signed_server_with_a_warning() {
    let (server, url, _) = tls_server();
    server.accepts(&["CONFIG", "SET", "tls-auth-clients", "no"]).unwrap();
    server.accepts(&["XGROUP", "CREATE", "q", "g", "0", "MKSTREAM"]).unwrap();
    let shell = Shell::new(format!("{url}/#insecure"));
    shell.prints(0, "idem ls --prefix idem", "is not verified");
    shell.prints(0, "idem doctor --json", "is not verified");
    shell.prints(0, &format!("idem redrive redis q --broker '{url}#insecure' --group g"), "is not verified");
    shell.prints(1, &format!("idem ls --url {url}"), "invalid peer certificate");
    shell.prints(1, &format!("idem ls --url {url}"), "docs/operating-redis.md");
}

#[test]
fn connects_with_mutual_tls() {
    let (server, url, [certificate, key]) = tls_server();
    let shell = Shell::new(url);
    let ca = format!("--tls-ca '{certificate}'");
    let client = format!("--tls-cert '{certificate}' --tls-key '{key}'");
    shell.exits(0, &format!("idem ls --prefix idem {ca} {client}"));
    shell.exits(1, &format!("idem ls {ca}"));
    shell.prints(1, &format!("idem ls {client}"), "certificate");
    shell.prints(2, &format!("idem ls {ca} {client} --tls-server-name '*'"), "DNS name");
    shell.exits(2, &format!("idem ls {ca} --url {}", server.url()));
}

#[tokio::test]
async fn postgres_url_parameters_are_honored_or_rejected() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
    sqlx::raw_sql(idem::postgres::SCHEMA).execute(&pool).await.unwrap();
    let shell = Shell::new(server.url());
    for (query, code, expected) in [
        ("sslmode=disable&options[search_path]=public", 0, "survives"),
        ("ssl-mode=disable&options%5Bsearch_path%5D=billing", 1, "does not exist"),
        ("sslmode=disable&search_path=billing", 2, "parameter 2 is not supported"),
        ("ssl_mode=verify-full", 2, "parameter 1 is not supported"),
    ] {
        shell.prints(code, &format!(r#"idem doctor --url "$IDEM_URL?{query}""#), expected);
    }
}

#[tokio::test]
async fn commands_work_behind_pgbouncer_with_a_plain_url() {
    let Some(server) = postgres() else { return };
    let Some(bouncer) = PgBouncer::start_or_skip(&server) else { return };
    pay(&connect(&server.url()), "a", 1).await.unwrap();
    let shell = Shell::new(format!("postgres://postgres@127.0.0.1:{}/postgres", bouncer.port()));
    for command in ["doctor", "stats", "show pay::a"].repeat(2) {
        shell.exits(0, &format!("idem {command}"));
    }
    shell.prints(0, "idem ls --json | idem resolve --from - --erase --yes", "1 changed");
}

#[test]
fn doctor_mentions_an_optional_schema_upgrade_without_a_warning() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    let shell = Shell::new(server.url());
    server.psql(include_str!("../../../tests/compat/fixtures/2922253/schema.sql")).unwrap();
    shell.prints(0, "idem doctor", "upgrade to schema 3");
    shell.prints(0, "idem doctor --json", r#""warnings":[]"#);
    server.psql(idem::postgres::SCHEMA).unwrap();
    assert!(!shell.exits(0, "idem doctor 2>&1").contains("upgrade"));
}

#[test]
fn doctor_warns_about_a_lost_primary_key() {
    let Some(server) = postgres() else { return };
    server.psql("ALTER TABLE idem_records DROP CONSTRAINT idem_records_pkey").unwrap();
    let report = Shell::new(server.url()).json("idem doctor").remove(0);
    assert!(report["warnings"].to_string().contains("ADD PRIMARY KEY (identity)"), "{report}");
}

#[test]
fn doctor_mentions_records_that_expired_over_a_day_ago_without_a_warning() {
    let Some(server) = postgres() else { return };
    let shell = Shell::new(server.url());
    let insert = |age| server.psql(&format!("INSERT INTO idem_records VALUES ('{age}', '', now() - interval '{age}')"));
    insert("23 hours").unwrap();
    assert!(!shell.exits(0, "idem doctor").contains("expired"));

    insert("25 hours").unwrap();
    shell.prints(0, "idem doctor", "CALL idem_sweep()");
    shell.prints(0, "idem doctor --json", r#""warnings":[]"#);

    server.psql(&format!("CREATE SCHEMA tenant; SET search_path = tenant; {}", idem::postgres::SCHEMA)).unwrap();
    assert!(!shell.exits(0, r#"idem doctor --url "$IDEM_URL?options[search_path]=tenant""#).contains("expired"));
    server.psql("CALL idem_sweep()").unwrap();
    assert!(!shell.exits(0, "idem doctor").contains("expired"));
}

#[tokio::test]
async fn doctor_asks_for_a_standby_first_and_fails_while_commits_wait_for_one() {
    const HANGS: &str = "not ready: new calls fail, because commits wait for a synchronous standby";
    let Some(server) = postgres() else { return };
    server.psql("CREATE ROLE ops LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO ops").unwrap();
    let owner = Shell::new(server.url());
    let ordinary = Shell::new(server.url().replace("postgres@", "ops@"));
    let passes = |shell: &Shell| shell.command("idem doctor").output().unwrap().status.success();
    let wait_for = |names: &str| {
        server.psql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'")).unwrap();
        server.psql("SELECT pg_reload_conf()").unwrap();
        expect_within(PATIENCE, || server.psql("SHOW synchronous_standby_names").unwrap() == names);
    };
    ordinary.prints(0, "idem doctor", "connect a standby first");

    wait_for("*");
    ordinary.prints(1, "idem doctor", HANGS);
    for options in ["", "--json"] {
        assert_eq!(ordinary.exits(1, &format!("idem doctor {options} 2>/dev/null")), "");
    }
    connect(&server.url()).ready().await.unwrap();
    assert!(passes(&Shell::new(format!("{}?options[synchronous_commit]=local", server.url()))));

    let standby = server.replica().unwrap();
    expect_within(PATIENCE, || passes(&owner));
    // The standby has the same setting and no standby of its own, but it fails before that check.
    let on_standby = Shell::new(standby.url()).exits(1, "idem doctor");
    assert!(on_standby.contains("not ready") && !on_standby.contains(HANGS), "{on_standby}");

    let name = server.psql("SELECT upper(application_name) FROM pg_stat_replication").unwrap();
    let both = format!("(other, {name})");
    for (names, is_enough) in [
        ("*", true),
        ("other", false),
        (&format!("ANY 1 {both}"), true),
        (&format!("{name}0"), false),
        (&format!("\"{name}\""), true),
        (&format!("FIRST 2 {both}"), false),
    ] {
        wait_for(names);
        expect_within(PATIENCE, || passes(&owner) == is_enough);
        assert_eq!(passes(&ordinary), is_enough, "{names}");
    }
}

#[test]
fn doctor_needs_no_standby_if_the_server_has_no_wal_senders() {
    let settings = ["max_wal_senders=0", "synchronous_standby_names=absent"];
    let Some(server) = Postgres::start_or_skip(&settings) else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    Shell::new(server.url()).exits(0, "idem doctor");
}

#[test]
fn doctor_mentions_flushes_without_a_warning() {
    let (server, _, shell) = redis();
    let warnings = || shell.json("idem doctor")[0]["warnings"].clone();
    let before = warnings();
    for command in ["FLUSHDB", "FLUSHALL"] {
        server.accepts(&["CONFIG", "RESETSTAT"]).unwrap();
        assert!(!shell.exits(0, "idem doctor").contains("FLUSH"));
        server.accepts(&[command]).unwrap();
        shell.prints(0, "idem doctor", "FLUSHDB or FLUSHALL");
        assert_eq!(warnings(), before);
    }
}

#[test]
fn doctor_gives_up_a_long_search_for_expired_records() {
    let Some(server) = postgres() else { return };
    // Without the index, the search reads every row, and the policy makes that as slow as in a huge table.
    let setup = "DROP INDEX idem_records_expiry;
        INSERT INTO idem_records SELECT n, '', now() FROM generate_series(1, 1000) n;
        CREATE ROLE ops LOGIN;
        GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO ops;
        ALTER TABLE idem_records ENABLE ROW LEVEL SECURITY;
        CREATE POLICY slow ON idem_records USING (pg_sleep(0.1) IS NOT NULL)";
    server.psql(setup).unwrap();
    let shell = Shell::new(server.url().replace("postgres@", "ops@"));
    shell.prints(0, "idem doctor --timeout 1m", "statement timeout");
}
