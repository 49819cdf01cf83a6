//! `idem doctor` finds the servers on which a payment would be refused.

use idem::Error;
use test_support::RedisServer;

use crate::support::{Shell, connect};

/// Returns the manual's command for checking a server before a deploy.
fn check() -> &'static str {
    let page = include_str!("../../../docs/operating-redis.md");
    page.lines().find(|line| line.starts_with("idem doctor")).unwrap()
}

#[tokio::test]
async fn the_documented_check_fails_for_each_server_that_refuses_a_payment() {
    let evicts = "CONFIG SET maxmemory-policy volatile-lru";
    for (change, is_refused) in
        [("PING", false), ("CONFIG SET appendonly no", true), (evicts, true), ("ACL SETUSER app -info", true)]
    {
        let server = RedisServer::builder().option("maxmemory", "100mb").start().unwrap();
        for command in ["ACL SETUSER app on >password ~* +@all -@dangerous +info", change] {
            server.accepts(&command.split(' ').collect::<Vec<_>>()).unwrap();
        }
        let url = server.url().replace("//", "//app:password@");
        let engine = connect(&url);
        let payment = engine.operation("pay").key("k").at_most_once().run(async |_| Ok::<_, Error>(()));
        assert_eq!(payment.await.is_err(), is_refused, "{change}");
        Shell::new(url).exits(if is_refused { 5 } else { 0 }, check());
    }
}
