//! What docs/decisions/record-layout.md does by hand, with `redis-cli`.

use std::process::Command;
use std::time::Duration;

use idem_core::{Engine, Error, Errors, Policy};
use idem_redis::RedisStore;
use test_support::RedisServer;
use tokio::time::{sleep, timeout};

const DOCUMENT: &str = include_str!("../../../docs/decisions/record-layout.md");
const LEASE: Duration = Duration::from_secs(1);

/// What the documented search prints, on this server.
fn search(server: &RedisServer) -> Vec<String> {
    let script = DOCUMENT.split("```").find_map(|block| block.strip_prefix("bash\n")).expect("the search");
    let script = script.replace("redis-cli", &format!("redis-cli -p {}", server.port()));
    let output = Command::new("sh").args(["-c", &script]).output().expect("a shell");
    assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut found: Vec<_> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    found.sort();
    found
}

// The search holds up a thread, on which no lease is to be renewed.
#[tokio::test(flavor = "multi_thread")]
async fn the_documented_search_finds_each_unknown_outcome_and_nothing_else() {
    let server = RedisServer::start().expect("a private redis-server");
    let store = RedisStore::from_url(&server.url()).expect("a URL");
    let engine = Engine::builder(store).policy(Policy::new().lease(LEASE)).build().expect("a valid policy");
    let call = |key: &'static str| engine.operation("payments.pay").key(key).fingerprint(&());
    let hangs = async |key| {
        let body = async |_| {
            std::future::pending::<()>().await;
            Ok::<_, Error>(())
        };
        call(key).run(body).await
    };

    call("done").run(async |_| Ok::<_, Error>(())).await.expect("it finishes");
    let unknown = call("unknown").errors(Errors::new().unknown(|_: &Error| true));
    unknown.run(async |_| call("").run(async |_| Ok::<_, Error>(())).await).await.expect_err("an invalid key");
    timeout(LEASE / 3, hangs("dropped")).await.expect_err("it is dropped");
    // Until the lease of the one is over, and the other's has been renewed.
    let search_beside = async {
        sleep(LEASE * 2).await;
        search(&server)
    };
    let found = tokio::select! {
        _ = hangs("runs") => unreachable!("it hangs"),
        found = search_beside => found,
    };
    assert_eq!(found, ["crashed idem:{payments.pay::dropped}", "unknown idem:{payments.pay::unknown}"]);
}
