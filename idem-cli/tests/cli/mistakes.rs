//! An operator keeps a record's TTL, and corrects mistakes without causing a second charge.

use std::time::Duration;

use idem::call::Errors;
use idem::store::protocol::{AmendReply, Expected, InspectReply, ResolveReply};
use idem::{Error, ErrorKind, OnCrash, Policy};
use sqlx::PgPool;
use test_support::expect_within;

use crate::support::{PATIENCE, Shell, connect, leave_unknown, on_every_store, pay, postgres, redis};

#[tokio::test]
async fn resolving_shortens_a_ttl_only_on_request() {
    on_every_store(async |shop, shell| {
        for (order, command) in [("a", "resolve --run-again"), ("b", "forget"), ("c", "resolve --completed 1")] {
            shop.time_out(order, order == "c").await;
            shell.exits(0, &format!("idem {command} {} --yes", shell.target(&format!("pay::{order}"))));
            assert_eq!(shell.days_left(&format!("pay::{order}")), 30, "{command}");
        }
        let resolve = format!("idem resolve {} --completed 1 --yes", shell.target("pay::c"));
        for (option, days) in [("--retention 2d", 2), ("--retention 90d", 90), ("", 90)] {
            shell.exits(0, &format!("{resolve} {option}"));
            assert_eq!(shell.days_left("pay::c"), days);
        }
        for order in ["a", "b", "c"].repeat(2) {
            assert_eq!(shop.pay(order).await, Ok(1));
        }
    })
    .await;
}

#[tokio::test]
async fn a_mistyped_result_is_corrected_and_later_erased() {
    on_every_store(async |shop, shell| {
        shop.time_out("a", true).await;
        let resolve = format!("idem resolve {} --yes", shell.target("pay::a"));
        shell.exits(0, &format!(r#"{resolve} --completed '"4200"'"#));
        assert_eq!(shop.pay("a").await, Err(Some(ErrorKind::Undecodable)));
        shell.prints(4, &format!("{resolve} --completed 4200"), "pass --expect completed");
        shell.prints(4, &format!("{resolve} --completed 4200 --expect failed"), "is now completed");
        for _ in 0..2 {
            shell.prints(0, &format!("{resolve} --completed 4200 --expect completed"), "with fencing token");
        }
        shell.prints(4, &format!("{resolve} --completed 42 --expect completed"), "different fencing token");
        assert_eq!(shop.pay("a").await, Ok(4200));

        let erase = format!("idem resolve {} --erase --yes", shell.target("pay::a"));
        shell.exits(0, &format!("{erase} && {erase}"));
        assert!(shell.show("pay::a")["result"].is_null());
        assert_eq!(shell.days_left("pay::a"), 30);
        assert_eq!(shop.pay("a").await, Err(Some(ErrorKind::ResultNotKept)));
    })
    .await;
}

#[tokio::test]
async fn a_released_or_absent_key_is_marked_as_done() {
    on_every_store(async |shop, shell| {
        // The body reports a timeout as an ordinary error.
        let call = shop.engine.operation("pay").key("a").fingerprint("a");
        call.run(async |_| Err::<u32, Option<Error>>(None)).await.unwrap_err();
        shop.charge("a");
        shell.exits(0, &format!("idem resolve {} --expect released --completed 7 --yes", shell.target("pay::a")));
        assert_eq!(shop.pay("a").await, Ok(7));

        let order = "gid://shop/Order/17";
        shop.charge(order);
        let mark = "--expect absent --completed 8 --yes --retention 30d";
        shell.prints(2, &format!("idem resolve pay::{order} {mark}"), "use --operation and --key");
        shell.prints(2, "idem resolve pay::b --expect absent --completed 8 --yes", "--retention is required");
        shell.prints(4, &format!("idem resolve pay::a {mark}"), "there is a record");
        for blank in ["pay::", "pay:acme:%20", "--operation '' --key b"] {
            shell.prints(2, &format!("idem resolve {blank} {mark}"), "is blank");
        }
        // An equal result that a call stored is not a repeat of this command.
        assert_eq!(shop.pay("c").await, Ok(1));
        shell.write("batch", r#"{"id":"pay::c","status":"absent","completed":1}"#);
        for mode in ["--dry-run", "--yes"] {
            let batch = format!("idem resolve --from batch --expect absent --retention 1d {mode}");
            shell.prints(4, &batch, "there is a record");
        }
        for _ in 0..2 {
            shell.exits(0, &format!("idem resolve --operation pay --key {order} {mark}"));
        }
        assert_eq!(shop.pay(order).await, Ok(8));
        assert_eq!(shell.days_left(&format!("--operation pay --key {order}")), 30);
    })
    .await;
}

#[tokio::test]
async fn run_again_is_taken_back() {
    on_every_store(async |shop, shell| {
        shop.time_out("a", true).await;
        shell.prints(0, "idem show pay::a", "once any `recover_after` has passed");
        let resolve = format!("idem resolve {} --yes", shell.target("pay::a"));
        shell.exits(0, &format!("{resolve} --run-again && {resolve} --unknown && {resolve} --unknown"));
        shell.exits(4, &format!("{resolve} --run-again"));
        shell.prints(0, "idem show pay::a", r#"`recover_after = "at once"`"#);
        assert_eq!(shop.pay("a").await, Err(Some(ErrorKind::UnknownOutcome)));
        shell.exits(0, &format!("idem resolve {} --completed 7 --yes", shell.target("pay::a")));
        assert_eq!(shop.pay("a").await, Ok(7));
    })
    .await;
}

#[tokio::test]
async fn an_old_listing_does_not_delete_a_result_that_was_stored_since() {
    on_every_store(async |shop, shell| {
        // The shell blocks this runtime, so the worker cannot renew its lease.
        let mut target = String::new();
        let policy = Policy::new().lease(Duration::from_secs(2)).on_crash(OnCrash::Refuse);
        let slow = shop.engine.operation("pay").policy(policy).key("a").fingerprint("a").run(async |_| {
            shop.charge("a");
            expect_within(PATIENCE, || shell.show("pay::a")["status"] == "crashed");
            target = shell.target("pay::a");
            Ok::<_, Error>(7)
        });
        assert_eq!(slow.await, Ok(7));
        for options in ["", "--running", "--expect crashed"] {
            shell.prints(4, &format!("idem forget {target} --yes {options}"), "completed");
        }
        assert_eq!(shop.pay("a").await, Ok(7));

        pay(&shop.engine, "b", 1).await.unwrap();
        shell.prints(0, &format!("idem forget {} --yes --expect completed", shell.target("pay::b")), "is now deleted");
        assert_eq!(shop.pay("b").await, Ok(1));
    })
    .await;
}

#[tokio::test]
async fn a_correction_waits_for_durability_and_an_erased_error_stays_failed() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    let resolve = format!("idem resolve {} --yes", shell.target("pay::a"));
    shell.exits(0, &format!("{resolve} --failed 1"));
    shell.prints(1, &format!("{resolve} --erase --durability replicated:1"), "not known to be durable");
    assert_eq!(shell.json(&format!("{resolve} --erase"))[0]["status"], "failed");
    let call = engine.operation("pay").key("a").errors(Errors::new().unknown(Option::<Error>::is_none));
    assert_eq!(call.run(async |_| Ok(())).await.unwrap_err().unwrap().kind(), ErrorKind::ResultNotKept);
}

#[tokio::test]
async fn postgres_rejects_a_durability_level_even_in_a_dry_run() {
    let Some(server) = postgres() else { return };
    let shell = Shell::new(server.url());
    leave_unknown(&connect(&server.url()), "pay", "a").await;
    for mode in ["--dry-run", "--yes"] {
        let batch = format!("idem ls --json | idem resolve --from - --completed 1 --durability fsynced {mode}");
        shell.prints(2, &batch, "only applies to Redis");
    }
    assert_eq!(shell.show("pay::a")["status"], "unknown");
}

#[tokio::test]
async fn a_key_that_an_open_transaction_holds_is_neither_absent_nor_changed() {
    let Some(server) = postgres() else { return };
    let engine = connect(&server.url());
    let shell = Shell::new(server.url());
    server.psql("CREATE TABLE charges (id text); CREATE ROLE ops LOGIN; GRANT SELECT ON idem_records TO ops").unwrap();
    server.psql("REVOKE SELECT ON pg_locks FROM PUBLIC").unwrap();
    leave_unknown(&engine, "pay", "freed").await;
    shell.exits(0, &format!("idem resolve {} --run-again --yes", shell.target("pay::freed")));
    let pool = PgPool::connect(&server.url()).await.unwrap();
    for order in ["new", "freed"] {
        let id = idem::Identity::from_text(&format!("pay::{order}")).unwrap();
        let before = engine.inspect(&id).await.unwrap();
        let mut tx = pool.begin().await.unwrap();
        let call = engine.operation("pay").key(order).run_in(&mut tx, async |tx, _| {
            sqlx::query("INSERT INTO charges VALUES ($1)").bind(order).execute(&mut **tx).await.unwrap();
            Ok::<_, Error>(7)
        });
        assert_eq!(call.await, Ok(7));

        let lookup = format!("--operation pay --key {order}");
        assert_eq!(shell.show(&lookup)["status"], "in_flight");
        shell.prints(0, &format!(r#"idem show {lookup} --url "$IDEM_URL?user=ops""#), "open transaction holds");
        shell.prints(0, &format!("idem ls {lookup} --status completed"), "open transaction holds");
        let mark = format!("idem resolve {lookup} --expect absent --completed 1 --retention 1d --yes");
        shell.prints(4, &mark, "open transaction holds");
        // The write itself yields too, in case the transaction starts after the command's check.
        let expected = if let InspectReply::Known(known) = before { Expected::of(&known) } else { Expected::Absent };
        assert_eq!(engine.amend(&id, expected).completed(&1).await, Ok(AmendReply::Running));
        if let Some(fence) = expected.fence() {
            assert_eq!(engine.resolve(&id, fence).retention(PATIENCE).run_again().await, Ok(ResolveReply::Running));
        }
        tx.commit().await.unwrap();
        assert_eq!(pay(&engine, order, 2).await, Ok(7));
    }
    assert_eq!(server.psql("SELECT count(*) FROM charges").unwrap(), "2");
}

#[tokio::test]
async fn a_result_that_would_overflow_the_stack_is_rejected() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    let text = test_support::nested_json::text(200);
    shell.write("result.json", &text);
    let resolve = format!("idem resolve {} --yes --completed @result.json", shell.target("pay::a"));
    shell.prints(2, &resolve, "is reserved");

    let fence = &shell.show("pay::a")["fence"];
    let entry = format!(r#"{{"id": "pay::a", "fence": {fence}, "completed": {text}"#);
    for batch in [format!("{entry}}}"), format!("{entry},}}"), format!("[{entry}}},]")] {
        shell.write("batch.json", batch);
        shell.prints(2, "idem resolve --from batch.json --yes", "is reserved");
    }
    assert_eq!(shell.show("pay::a")["status"], "unknown");
}
