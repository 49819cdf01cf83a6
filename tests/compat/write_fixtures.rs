//! Writes the fixtures of the checked-out release into a new directory. See `README.md`.

use std::array::from_fn;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;

use compat::fixture::{Fixture, Server};
use compat::provider_keys::{findings, marks};
use compat::states::{self, Failure};
use compat::{actix, detached, discarded, downstream, options, payments, provider_keys, redrive, tombstones, webhooks};
use idem::call::Key;
use idem::store::Store;
use idem::store::protocol::{AmendReply, Expected, InspectReply};
use idem::{Codec, Engine, Identity, OnCrash, Policy, RedisStore, with_engine};
use opentelemetry::trace::TracerProvider as _;
use test_support::RedisServer;
use tokio::sync::Notify;
use tracing_subscriber::layer::SubscriberExt as _;

const POLICY: Policy = Policy::new().lease(Duration::from_hours(1));
const ENDINGS: [&str; 8] = ["ok", "decline", "fail", "reject", "timeout", "hang", "hang expire", "hang expire refuse"];

/// Returns histories of one key, as lists of steps, that end in every state with every origin.
fn histories() -> Vec<String> {
    let starts = ["", "fail ", "reject ", "hang expire ", "hang expire fail ", "nested ", "nested hang expire "];
    let mut all: Vec<_> = starts.iter().flat_map(|start| ENDINGS.map(|ending| format!("{start}{ending}"))).collect();
    for codec in ["messagepack", "traced", "traced messagepack", "oversized"] {
        all.extend([format!("{codec} ok"), format!("{codec} decline")]);
    }
    all.extend(["ok", "fail", "hang", "hang expire"].map(|ending| format!("timeout recovering {ending}")));
    all.extend(["timeout run_again", "hang expire run_again", "fail strict hang expire"].map(String::from));
    all
}

/// Returns histories with an amendment. One that finds no record or a rejected one leaves the wildcard fingerprint.
fn amended_histories() -> Vec<String> {
    let starts = ["", "ok ", "decline ", "fail ", "reject ", "timeout ", "hang expire "];
    let amendments = ["set_completed", "set_failed", "erase", "set_unknown"];
    let mut all: Vec<_> = starts.iter().flat_map(|start| amendments.map(|step| format!("{start}{step}"))).collect();
    all.extend(["fail", "reject", "timeout", "hang", "set_unknown"].map(|start| format!("{start} forget")));
    let later = ["run_again", "run_again ok", "recovering ok", "recovering hang expire", "set_completed"];
    all.extend(later.map(|steps| format!("set_unknown {steps}")));
    all.extend(["messagepack set_completed", "discarding ok", "discarding decline"].map(String::from));
    all
}

fn engine(store: impl Store, codec: Codec) -> Engine {
    Engine::builder(store).codec(codec).store_timeout(Duration::from_secs(30)).build().expect("an engine")
}

fn trace() -> tracing::subscriber::DefaultGuard {
    let tracer = opentelemetry_sdk::trace::SdkTracerProvider::builder().build().tracer("fixtures");
    let layer = tracing_opentelemetry::layer().with_tracer(tracer);
    tracing::subscriber::set_default(tracing_subscriber::registry().with(layer))
}

/// Makes one attempt that ends as `step` says.
async fn attempt(engine: &Engine, case: &str, policy: Policy, step: &str, recovers: bool) {
    let hangs = Notify::new();
    let body = async || match step {
        "ok" => Ok("old".to_owned()),
        "decline" => Err(Failure::Declined("old".to_owned())),
        "fail" => Err(Failure::Transient),
        "reject" => Err(Failure::Invalid),
        "timeout" => Err(Failure::Timeout),
        "hang" => {
            hangs.notify_one();
            pending().await
        }
        _ => panic!("the body must not run in step {step}"),
    };
    let call = states::call(engine, case, policy, 5, step == "timeout");
    let run = async {
        if recovers {
            call.recover(async || body().await.map(Some)).at_once().run(async |_| body().await).await
        } else {
            call.run(async |_| body().await).await
        }
    };
    let mut run = Box::pin(run);
    tokio::select! { _ = &mut run => {}, () = hangs.notified() => {} }
    // A crashed process runs no destructors, which could release the claim.
    std::mem::forget(run);
}

/// Amends the record, or its absence, as `step` says.
async fn amend(engine: &Engine, step: &str) {
    let identity = Identity::new("pay", None, &Key::of("k").expect("a key"));
    let expected = match engine.inspect(&identity).await.expect("a reply") {
        InspectReply::Known(known) => Expected::of(&known),
        _ => Expected::Absent,
    };
    let amending = engine.amend(&identity, expected);
    let reply = match step {
        "set_completed" => amending.completed(&"amended".to_owned()).await,
        "set_failed" => amending.failed(&Failure::Declined("amended".to_owned())).await,
        "set_unknown" => amending.unknown().await,
        "erase" => amending.erase().await,
        _ => amending.forget().await,
    };
    assert!(matches!(reply, Ok(AmendReply::Amended(_))), "{step}: {reply:?}");
}

/// Drops a call after the server has granted its claim, but before the call reads the reply.
async fn abandon(server: &impl Server, engine: &Engine, case: &str, recovers: bool) {
    let value = async || server.dump().await.pop().map(|row| row.value);
    let pause = || tokio::time::sleep(Duration::from_millis(500));
    let before = value().await;
    let mut call = Box::pin(attempt(engine, case, POLICY, "abandon", recovers));
    while value().await == before {
        assert!(futures_util::poll!(&mut call).is_pending());
        pause().await;
    }
    let claimed = value().await;
    drop(call);
    while value().await == claimed {
        pause().await;
    }
}

async fn play<S: Store>(server: &impl Server, store: impl Fn() -> S, cases: Vec<String>) -> Vec<Fixture> {
    let (json, messagepack) = (engine(store(), Codec::Json), engine(store(), Codec::MessagePack));
    let mut fixtures = Vec::new();
    for case in cases {
        server.load(&[]).await;
        let (mut engine, mut policy, mut recovers) = (&json, POLICY, false);
        let _tracing = case.contains("traced").then(trace);
        for step in case.split(' ') {
            match step {
                "nested" | "traced" => {}
                "messagepack" => engine = &messagepack,
                "oversized" => policy = policy.max_result(1),
                "discarding" => policy = policy.discard_result(),
                "strict" => policy = policy.on_crash(OnCrash::Refuse),
                "recovering" => recovers = true,
                "expire" => {
                    let mut rows = server.dump().await;
                    rows[0].ttl -= 2 * 3_600_000;
                    server.load(&rows).await;
                }
                "run_again" => {
                    let (identity, known) = engine.unresolved("pay", Duration::ZERO).await.expect("a list").remove(0);
                    engine.resolve(&identity, known.fence).run_again().await.expect("a reply");
                }
                "abandon" => abandon(server, engine, &case, recovers).await,
                "set_completed" | "set_failed" | "set_unknown" | "erase" | "forget" => amend(engine, step).await,
                "refuse" => attempt(engine, &case, policy.on_crash(OnCrash::Refuse), step, false).await,
                _ => attempt(engine, &case, policy, step, recovers).await,
            }
        }
        let records = server.dump().await;
        let expected = states::probe(server, &json, &case, &records).await;
        fixtures.push(Fixture { case, records, expected });
    }
    fixtures
}

async fn play_tombstones<S: Store>(server: &impl Server, store: impl Fn() -> S) -> Vec<Fixture> {
    let engine = engine(store(), Codec::Json);
    let mut fixtures = play(server, store, tombstones::histories()).await;
    for fixture in &mut fixtures {
        fixture.expected = tombstones::probe(server, &engine, &fixture.case, &fixture.records).await;
    }
    fixtures
}

async fn play_settling<S: Store>(server: &impl Server, store: impl Fn() -> S) -> Vec<Fixture> {
    let engine = engine(store(), Codec::Json);
    let mut fixtures = play(server, store, compat::settling::histories()).await;
    for fixture in &mut fixtures {
        fixture.expected = compat::settling::probe(server, &engine, &fixture.records).await;
    }
    fixtures
}

/// Makes `calls` twice: once to write their records, and once to observe the duplicates.
async fn record(server: &impl Server, case: &str, calls: impl AsyncFn() -> Vec<String>) -> Fixture {
    server.load(&[]).await;
    calls().await;
    let (records, expected) = (server.dump().await, calls().await);
    // Nested HTTP layers also leave a record of the outer layer.
    assert!(records.len() >= expected.len(), "each call must have its own record: {expected:#?}");
    Fixture { case: case.to_owned(), records, expected }
}

fn save(directory: &Path, name: &str, fixtures: &[Fixture]) {
    let lines: String = fixtures.iter().map(|fixture| serde_json::to_string(fixture).expect("JSON") + "\n").collect();
    std::fs::write(directory.join(name), lines).expect("a writable directory");
}

/// Writes the rows of each state, and leaves `idem.db` with those of the last calls.
async fn write_sqlite(out: &Path) {
    let path = out.join("idem.db");
    let store = || idem::SqliteStore::open(&path).expect("a writable directory");
    let engine = engine(store(), Codec::Json);
    let file = rusqlite::Connection::open(&path).expect("a database");
    save(out, "sqlite-states.jsonl", &play(&file, store, histories()).await);
    save(out, "sqlite-settling.jsonl", &play_settling(&file, store).await);
    save(out, "sqlite-marks.jsonl", &marks::write(&file, &engine).await);
    save(out, "sqlite-steps.jsonl", &compat::steps::write(&file, &engine).await);
    save(out, "sqlite-file.jsonl", &[record(&file, "file", async || compat::sqlite::call_all(&engine).await).await]);
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let out = PathBuf::from(std::env::args_os().nth(1).expect("usage: write_fixtures NEW_DIRECTORY"));
    std::fs::create_dir(&out).expect("the directory must be new, because fixtures are never rewritten");

    let redis = RedisServer::start().expect("redis-server");
    let store = || RedisStore::from_url(&redis.url()).expect("a URL");
    let withdrawn = ["hang expire abandon", "abandon", "fail abandon", "timeout recovering abandon"].map(String::from);
    save(&out, "states.jsonl", &play(&redis, store, [histories(), withdrawn.into()].concat()).await);
    save(&out, "amended.jsonl", &play(&redis, store, amended_histories()).await);
    let mut compressed = Vec::new();
    for (case, codec) in [("json", Codec::Json), ("messagepack", Codec::MessagePack)] {
        let engine = engine(store(), codec);
        compressed.push(record(&redis, case, async || compat::compressed::call_all(&engine).await).await);
    }
    save(&out, "compressed.jsonl", &compressed);
    let engine = engine(store(), Codec::Json);
    let keys = record(&redis, "keys", async || with_engine(engine.clone(), compat::keys::call_all()).await).await;
    save(&out, "keys.jsonl", &[keys]);

    let lists = record(&redis, "lists", async || with_engine(engine.clone(), compat::lists::call_all()).await).await;
    save(&out, "lists.jsonl", &[lists]);
    let plain = record(&redis, "plain", async || compat::http::call_all(&engine).await).await;
    let tracing = trace();
    let traced = record(&redis, "traced", async || compat::http::call_all(&engine).await).await;
    drop(tracing);
    save(&out, "http.jsonl", &[plain, traced]);
    save(&out, "layers.jsonl", &[record(&redis, "layers", async || compat::layers::call_all(&engine).await).await]);
    save(&out, "options.jsonl", &[record(&redis, "options", async || options::call_all(&engine).await).await]);
    save(&out, "webhooks.jsonl", &[record(&redis, "webhooks", async || webhooks::call_all(&engine).await).await]);
    save(&out, "actix.jsonl", &[record(&redis, "actix", async || actix::call_all(&engine).await).await]);
    let calls = async || compat::event_streams::call_all(&engine).await;
    save(&out, "event-streams.jsonl", &[record(&redis, "event streams", calls).await]);
    save(&out, "discarded.jsonl", &[record(&redis, "discarded", async || discarded::call_all(&engine).await).await]);
    let calls = async || with_engine(engine.clone(), detached::call_all()).await;
    save(&out, "detached.jsonl", &[record(&redis, "detached", calls).await]);
    let engines = from_fn(|_| crate::engine(store(), Codec::Json));
    save(&out, "payments.jsonl", &payments::write(&redis, &engines).await);
    save(&out, "provider-keys.jsonl", &provider_keys::write(&redis, &crate::engine(store(), Codec::Json)).await);
    save(&out, "findings.jsonl", &findings::write(&redis, &crate::engine(store(), Codec::Json)).await);
    save(&out, "marks.jsonl", &marks::write(&redis, &crate::engine(store(), Codec::Json)).await);
    save(&out, "steps.jsonl", &compat::steps::write(&redis, &engine).await);
    save(&out, "tombstones.jsonl", &play_tombstones(&redis, store).await);
    save(&out, "settling.jsonl", &play_settling(&redis, store).await);

    let write = |name: &str, text: &str| std::fs::write(out.join(name), text).expect("a writable directory");
    write("downstream.txt", &downstream::derive_all().await);
    redis.load(&[]).await;
    write("streams.json", &(serde_json::to_string(&compat::queue::write_streams(&redis).await).expect("JSON") + "\n"));
    redis.load(&[]).await;
    write("redrive.json", &(serde_json::to_string(&redrive::write(&redis).await).expect("JSON") + "\n"));

    let postgres = test_support::Postgres::start(&[]).expect("postgres");
    let pool = sqlx::PgPool::connect(&postgres.url()).await.expect("a connection");
    sqlx::raw_sql(idem::postgres::SCHEMA).execute(&pool).await.expect("a valid schema");
    write("schema.sql", idem::postgres::SCHEMA);
    let store = || idem::postgres::PostgresStore::new(&pool);
    save(&out, "postgres-states.jsonl", &play(&pool, store, histories()).await);
    save(&out, "postgres-amended.jsonl", &play(&pool, store, amended_histories()).await);
    let on_postgres = crate::engine(store(), Codec::Json);
    let calls = async || discarded::call_all(&on_postgres).await;
    save(&out, "postgres-discarded.jsonl", &[record(&pool, "discarded", calls).await]);
    let engines = from_fn(|_| crate::engine(store(), Codec::Json));
    save(&out, "postgres-payments.jsonl", &payments::write(&pool, &engines).await);
    save(&out, "postgres-provider-keys.jsonl", &provider_keys::write(&pool, &on_postgres).await);
    save(&out, "postgres-findings.jsonl", &findings::write(&pool, &on_postgres).await);
    save(&out, "postgres-marks.jsonl", &marks::write(&pool, &on_postgres).await);
    save(&out, "postgres-steps.jsonl", &compat::steps::write(&pool, &on_postgres).await);
    save(&out, "postgres-tombstones.jsonl", &play_tombstones(&pool, store).await);
    save(&out, "postgres-settling.jsonl", &play_settling(&pool, store).await);
    let calls = async || compat::postgres::call_all(&engine, &pool, &postgres.url()).await;
    save(&out, "postgres-tx.jsonl", &[record(&pool, "tx", calls).await]);
    sqlx::raw_sql(idem::queue::outbox::SCHEMA).execute(&pool).await.expect("a valid schema");
    write("outbox.sql", idem::queue::outbox::SCHEMA);
    write("outbox.json", &(compat::queue::write_outbox(&pool).await + "\n"));

    write_sqlite(&out).await;
}
