//! Processes that are cloned after their startup, as from a snapshot.

use std::time::Duration;

use fork::Fork;
use idem::{Engine, Error, Policy, RedisStore};
use redis::Commands as _;
use tokio::runtime::{Builder, Runtime};

use crate::support::{child, server};

const URL: &str = "IDEM_TEST_CLONES_URL";

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// The child of the test below. It forks, and both processes then make the same calls.
#[test]
fn child_that_forks() {
    let Ok(url) = std::env::var(URL) else { return };
    let engine = Engine::builder(RedisStore::from_url(&url).unwrap()).store_timeout(Duration::from_secs(30));
    let engine = engine.build().unwrap();
    runtime().block_on(async {
        engine.ready().await.unwrap();
        engine.operation("warm").key(&1).run(async |_| Ok::<_, Error>(())).await.unwrap();
    });

    let role = fork::fork().unwrap();
    let mut ledger = redis::Client::open(url).unwrap().get_connection().unwrap();
    runtime().block_on(async {
        let keyless = engine.operation("mail").policy(Policy::new().run_without_key()).key(&None::<u32>);
        let key = keyless.run(async |attempt| Ok::<_, Error>(attempt.downstream_key("mailer"))).await.unwrap();
        let () = ledger.sadd("downstream keys", key).unwrap();

        let charge = engine.operation("charge").key("order").at_most_once().run(async |_| {
            let () = ledger.incr("charges", 1).unwrap();
            // Stay in flight until the other process has had its reply.
            if ledger.get::<_, u32>("charges").unwrap() == 1 {
                let () = ledger.blpop("replies", 20.0).unwrap();
            }
            Ok::<_, Error>(())
        });
        drop(charge.await);
        let () = ledger.lpush("replies", 1).unwrap();
    });
    match role {
        Fork::Parent(pid) => assert_eq!(fork::waitpid(pid).unwrap(), 0),
        Fork::Child => std::process::exit(0),
    }
}

#[test]
fn the_clones_of_a_process_share_no_claim_and_no_downstream_key() {
    let server = server();
    let ended = child("clones::child_that_forks", URL, &server.url()).output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    assert_eq!(server.command(&["GET", "charges"]).unwrap().text().as_deref(), Some("1"));
    assert_eq!(server.command(&["SCARD", "downstream keys"]).unwrap().int(), Some(2));
}
