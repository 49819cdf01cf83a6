//! Erasing everything that belongs to a customer, and forgetting a webhook by its ID.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use http::{Request, Response};
use idem::http::{Body, IdempotencyLayer};
use idem::{Engine, Error, ErrorKind, Fallback, IdempotencyKey, RedisStore};
use test_support::{Postgres, RedisServer};
use tower::{Layer as _, ServiceExt as _, service_fn};

use crate::support::{PATIENCE, Shell, connect, leave_unknown, on_every_store, postgres, redis};

const ERASED: Result<(), ErrorKind> = Err(ErrorKind::ResultNotKept);

/// Returns the manual's command for erasing the results of `acme`.
fn recipe() -> &'static str {
    let mut lines = include_str!("../../../docs/cli.md").lines();
    lines.find(|line| line.starts_with("idem ls") && line.contains("--erase")).unwrap()
}

async fn on_redis_and_postgres(scenario: impl AsyncFn(&Engine, &Shell)) {
    let redis = RedisServer::start().unwrap();
    let postgres = postgres();
    for url in [redis.url()].into_iter().chain(postgres.as_ref().map(Postgres::url)) {
        println!("on {url}");
        scenario(&connect(&url), &Shell::new(url)).await;
    }
}

async fn ship(engine: &Engine, name: &'static str, scope: impl IdempotencyKey, key: &str) -> Result<(), ErrorKind> {
    let call = engine.operation(name).scope(&scope).key(key);
    call.run(async |_| Ok::<_, Error>("an address".to_owned())).await.map(drop).map_err(|error| error.kind())
}

/// Returns the first part of the key of each record that `filter` selects, in order.
fn keys(shell: &Shell, filter: &str) -> String {
    let records = shell.json(&format!("idem ls {filter}"));
    let mut keys: Vec<_> = records.iter().map(|record| record["key"][0].as_str().unwrap()).collect();
    keys.sort_unstable();
    keys.join(" ")
}

fn scoped(engine: &Engine, scope: &'static [&'static str]) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |_| Some(scope)).name("http")
}

async fn respond(_: Request<Body>) -> Result<Response<String>, Infallible> {
    Ok(Response::new("an address".to_owned()))
}

/// Sends a request through two layers, and returns the status of the response.
async fn post(outer: &IdempotencyLayer, inner: &IdempotencyLayer, key: &str) -> u16 {
    let request = Request::post("/").header("idempotency-key", format!("{key}-0123456789abcdef")).body(String::new());
    outer.layer(inner.layer(service_fn(respond))).oneshot(request.unwrap()).await.unwrap().status().as_u16()
}

/// Delivers a webhook, and returns whether its handler ran.
async fn deliver(layer: &IdempotencyLayer, uri: &str, id: &str) -> bool {
    let runs = Arc::new(AtomicU32::new(0));
    let counter = runs.clone();
    let handler = service_fn(move |request| {
        counter.fetch_add(1, SeqCst);
        respond(request)
    });
    let request = Request::post(uri).header("webhook-id", id).body(String::new()).unwrap();
    assert_eq!(layer.layer(handler).oneshot(request).await.unwrap().status(), 200);
    runs.load(SeqCst) == 1
}

#[tokio::test]
async fn the_recipe_erases_every_scope_that_starts_with_the_customer() {
    on_every_store(async |shop, shell| {
        let call = async |scope: &[&str]| {
            let body = async |_| {
                shop.charge(&format!("{scope:?}"));
                Ok::<_, Error>(())
            };
            shop.engine.operation("ship").scope(scope).key("1").run(body).await.map_err(|error| error.kind())
        };
        let own: [&[&str]; 4] = [&["acme"], &["acme", "ann"], &["acme", "bob", "7"], &["acme", ""]];
        let others: [&[&str]; 5] = [&["acme2"], &["acme2", "ann"], &["acme:ann"], &["acme%,ann"], &["eu", "acme"]];
        for scope in own.into_iter().chain(others) {
            call(scope).await.unwrap();
        }
        shell.prints(0, recipe(), ": 4 changed.");
        for scope in own {
            assert_eq!(call(scope).await, ERASED, "{scope:?}");
        }
        for scope in others {
            assert_eq!(call(scope).await, Ok(()), "{scope:?}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_recipe_erases_the_responses_of_nested_layers() {
    on_redis_and_postgres(async |engine, shell| {
        let stacks = [
            (scoped(engine, &["acme"]), scoped(engine, &["ann"]), 500),
            (scoped(engine, &["acme", "eu"]), scoped(engine, &["ann"]), 500),
            (IdempotencyLayer::shared(engine).name("http"), scoped(engine, &["acme", "ann"]), 500),
            (scoped(engine, &["acme2", "eu"]), scoped(engine, &["ann"]), 200),
            (scoped(engine, &["acme:eu"]), scoped(engine, &["ann"]), 200),
            (scoped(engine, &["other"]), scoped(engine, &["acme"]), 200),
        ];
        for (outer, inner, _) in &stacks {
            assert_eq!(post(outer, inner, "a").await, 200);
        }
        shell.prints(0, recipe(), ": 3 changed.");
        for (index, (outer, inner, status)) in stacks.iter().enumerate() {
            assert_eq!(post(outer, inner, "a").await, *status, "stack {index}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_recipe_erases_old_names_and_each_store_during_a_migration() {
    let Some(postgres) = postgres() else { return };
    let (redis, old, old_shell) = redis();
    ship(&old, "shop.ship", ("acme", "ann"), "old").await.unwrap();

    let store = idem::postgres::PostgresStore::new(&sqlx::PgPool::connect_lazy(&postgres.url()).unwrap());
    let fallback = Fallback::new().store(RedisStore::from_url(&redis.url()).unwrap()).renamed("shop.ship", "ship");
    let new = Engine::builder(store).store_timeout(PATIENCE).fallback(fallback).build().unwrap();
    for key in ["old", "new"] {
        ship(&new, "ship", ("acme", "ann"), key).await.unwrap();
    }
    for shell in [old_shell, Shell::new(postgres.url())] {
        shell.prints(0, recipe(), ": 1 changed.");
    }
    for key in ["old", "new"] {
        assert_eq!(ship(&new, "ship", ("acme", "ann"), key).await, ERASED, "{key}");
    }
}

#[tokio::test]
async fn leading_parts_are_matched_whole_and_literally() {
    on_redis_and_postgres(async |engine, shell| {
        for (key, tenant) in [("glob", "a*"), ("like", "a%"), ("plain", "ab"), ("odd", "a b:{c}"), ("dash", "-7")] {
            ship(engine, "ship", (tenant, "ann"), key).await.unwrap();
            assert_eq!(keys(shell, &format!("--within-scope '{tenant}'")), key);
        }
        ship(engine, "ship", (("ab", "ann"), 7), "deep").await.unwrap();
        ship(engine, "ship", ("ab", "anna"), "longer").await.unwrap();
        leave_unknown(engine, "ship", "ab").await;
        for (filter, expected) in [
            ("--within-scope a", ""),
            ("--within-scope 'a*'", "glob"),
            ("--within-scope 'a%'", "like"),
            ("--within-scope ann", ""),
            ("--within-scope ab", "deep longer plain"),
            ("--within-scope ab --within-scope ann", "deep plain"),
            ("--within-scope ab --key longer", "longer"),
        ] {
            assert_eq!(keys(shell, filter), expected, "{filter}");
        }
        assert_eq!(shell.json("idem stats --within-scope ab")[0]["total"], 3);
        shell.prints(2, "idem ls --within-scope ab --scope ab", "cannot be used with");
        shell.prints(2, "idem ls --within-scope ''", "blank");
    })
    .await;
}

#[tokio::test]
async fn leading_parts_continue_across_nested_layers() {
    let (_server, engine, shell) = redis();
    let tenant = scoped(&engine, &["a b"]);
    post(&tenant, &scoped(&engine, &["ann"]), "user").await;
    post(&tenant, &scoped(&engine, &["a b", "ann"]), "tuple").await;
    post(&tenant, &scoped(&engine, &["bob"]), "other").await;
    let found = keys(&shell, "--within-scope 'a b' --within-scope ann --status completed");
    assert_eq!(found, "tuple-0123456789abcdef user-0123456789abcdef");
}

#[tokio::test]
async fn hashed_ids_are_reported_unless_their_scope_and_key_are_given() {
    let (_server, engine, shell) = redis();
    let key = "x".repeat(300);
    ship(&engine, "ship", ("acme", "ann"), &key).await.unwrap();
    shell.prints(0, recipe(), "Skipped 1 record with a hashed ID");
    shell.prints(0, &format!("idem ls --within-scope acme --key {key}"), "Skipped 1 record with a hashed ID");
    assert_eq!(shell.json(&format!("idem ls --within-scope acme --within-scope ann --key {key}")).len(), 1);
}

#[tokio::test]
async fn an_exact_scope_reports_the_longer_scopes_that_it_skips() {
    on_redis_and_postgres(async |engine, shell| {
        ship(engine, "ship", "acme", "exact").await.unwrap();
        ship(engine, "ship", ("acme", "ann"), "longer").await.unwrap();
        ship(engine, "ship", ("acme2", "ann"), "other").await.unwrap();
        post(&scoped(engine, &["acme", "eu"]), &scoped(engine, &["ann"]), "nested").await;

        assert_eq!(keys(shell, "--scope acme --status completed"), "exact");
        for command in ["ls", "stats", "ls --json"] {
            let line = format!("idem {command} --scope acme --status completed");
            shell.prints(0, &line, "Skipped 2 records with a longer scope");
            assert!(!shell.exits(0, &format!("{line} 2>/dev/null")).contains("Skipped"), "{line}");
        }
        for filter in ["--scope acme --key exact", "--scope acme --status failed", "--within-scope acme"] {
            assert!(!shell.exits(0, &format!("idem ls {filter}")).contains("Skipped"), "{filter}");
        }
    })
    .await;
}

#[tokio::test]
async fn an_exact_key_reports_the_webhooks_and_longer_keys_that_it_skips() {
    let (_server, engine, shell) = redis();
    let layer = IdempotencyLayer::shared(&engine).name("hooks").webhook();
    for id in ["evt_1", "evt_12", "evt_1@x"] {
        deliver(&layer, "/a", id).await;
    }
    leave_unknown(&engine, "ship", ("order-7", 2)).await;
    assert_eq!(keys(&shell, "--key evt_1"), "");
    shell.prints(0, "idem ls --key evt_1", "Skipped 1 record with a longer key");
    shell.prints(0, "idem ls --key order-7", "Skipped 1 record with a longer key");
}

#[tokio::test]
async fn a_webhook_inside_another_layer_is_forgotten_by_its_id() {
    let (_server, engine, shell) = redis();
    let outer = scoped(&engine, &["acme"]).header(http::HeaderName::from_static("webhook-id"));
    let inner = IdempotencyLayer::shared(&engine).name("hooks").webhook();
    let is_replay = async || {
        let request = Request::post("/").header("webhook-id", "evt_1").body(String::new()).unwrap();
        let response = outer.layer(inner.layer(service_fn(respond))).oneshot(request).await.unwrap();
        response.headers().contains_key("idempotent-replayed")
    };
    assert_eq!([is_replay().await, is_replay().await], [false, true]);
    let fence = &shell.json("idem ls --key-prefix evt_1@")[0]["fence"];
    shell.exits(0, &format!("echo y | idem forget --operation hooks --scope acme --key evt_1 --fence {fence}"));
    assert!(!is_replay().await);
}

#[tokio::test]
async fn a_webhook_is_forgotten_by_its_id_at_one_endpoint() {
    on_redis_and_postgres(async |engine, shell| {
        for (layer, scope) in
            [(IdempotencyLayer::shared(engine).name("http"), ""), (scoped(engine, &["acme"]), "--scope acme")]
        {
            let layer = layer.name("hooks").webhook();
            assert!(deliver(&layer, "/a", "evt:1").await);
            let fence = &shell.json(&format!("idem ls {scope} --key-prefix evt:1@"))[0]["fence"];
            let others = [("/b", "evt:1"), ("/a", "evt:12"), ("/a", "evt:1@x")];
            for (uri, id) in others {
                assert!(deliver(&layer, uri, id).await);
            }

            let forget = |target: &str| format!("idem forget {target} --expect completed --yes");
            shell.exits(3, &forget(&format!("--operation hooks {scope} --key evt:1 --fence 1")));
            shell.exits(3, &forget(&format!("--operation hooks {scope} --key evt:12 --fence {fence}")));
            shell.exits(3, &forget(&format!("--operation hooks --scope other --key evt:1 --fence {fence}")));
            shell.exits(3, &forget(&format!("--operation other {scope} --key evt:1 --fence {fence}")));
            assert!(!deliver(&layer, "/a", "evt:1").await);

            shell.prints(0, &forget(&format!("--operation hooks {scope} --key evt:1 --fence {fence}")), "deleted");
            assert!(deliver(&layer, "/a", "evt:1").await);
            for (uri, id) in others {
                assert!(!deliver(&layer, uri, id).await, "{uri} {id}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn the_recipe_deletes_expired_results_from_postgres_with_the_documented_grants() {
    let Some(server) = postgres() else { return };
    let engine = connect(&server.url());
    ship(&engine, "ship", "other", "kept").await.unwrap();
    let grants = include_str!("../../../docs/postgres.md").lines().filter(|line| line.contains("idem_records TO app"));
    server.psql(&format!("CREATE ROLE app LOGIN; {}", grants.collect::<String>())).unwrap();
    let shell = Shell::new(format!("{}?user=app", server.url()));
    let add_expired = "INSERT INTO idem_records (identity, record, expires_at)
        SELECT 'ship:acme:' || n, record, now() - interval '1s' FROM idem_records, generate_series(1, 2500) AS n";
    server.psql(add_expired).unwrap();
    assert_deletes_expired(&shell, 2500, || server.psql("SELECT count(*) FROM idem_records").unwrap().parse().unwrap());
}

#[tokio::test]
async fn the_recipe_deletes_expired_results_from_sqlite() {
    let dir = tempfile::TempDir::new().unwrap();
    let path = dir.path().join("idem.db");
    let shell = Shell::new(format!("sqlite://{}", path.display()));
    ship(&connect(&format!("sqlite:{}", path.display())), "ship", "other", "kept").await.unwrap();
    let file = rusqlite::Connection::open(&path).unwrap();
    let add_expired = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION SELECT n + 1 FROM numbers WHERE n < 2500)
        INSERT INTO idem_records (identity, record, expires_at) SELECT 'ship:acme:' || n, record, 1 FROM idem_records, numbers";
    file.execute(add_expired, []).unwrap();
    assert_deletes_expired(&shell, 2500, || {
        file.query_row("SELECT count(*) FROM idem_records", [], |row| row.get(0)).unwrap()
    });
}

/// The store has `expired` records, and one of another customer that has not expired.
fn assert_deletes_expired(shell: &Shell, expired: u32, rows: impl Fn() -> u32) {
    shell.exits(0, &recipe().replace("--yes", "--dry-run"));
    shell.exits(0, &recipe().replace("--erase", "--run-again"));
    assert_eq!(rows(), expired + 1);
    shell.prints(0, recipe(), &format!("Also deleted {expired} records that had expired."));
    assert_eq!(rows(), 1);
}

#[tokio::test]
async fn a_result_that_expires_after_it_was_listed_is_deleted_too() {
    let Some(server) = postgres() else { return };
    let shell = Shell::new(server.url());
    ship(&connect(&server.url()), "ship", "acme", "a").await.unwrap();
    shell.exits(0, "idem ls --json > listed");
    shell.write("listed", shell.read("listed").replace('}', r#","erase":true}"#));
    server.psql("UPDATE idem_records SET expires_at = now()").unwrap();
    shell.prints(4, "idem resolve --from listed --yes", "Also deleted 1 record that had expired.");
}
