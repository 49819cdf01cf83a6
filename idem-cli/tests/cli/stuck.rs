//! An operator finds records without a result, and finishes their callers with the commands of the runbook.

use std::cell::Cell;

use idem::call::Keepable;
use idem::{Error, ErrorKind, Policy};
use serde_json::{Value, json};

use crate::incident::runbook_of;
use crate::support::{Shell, Shop, leave_unknown, on_every_store, pay, redis};

const STEP: &str = "invoices.render";
const CALLER: &str = "orders.finish";

/// Calls a function whose first step returns `invoice`, and whose second step fails if `mail_is_down`.
async fn finish<T: Keepable>(
    shop: &Shop,
    policy: Policy,
    order: &str,
    invoice: T,
    mail_is_down: bool,
) -> Result<T, Option<ErrorKind>> {
    let mailed = Cell::new(None);
    let body = async |_| {
        let render = async |_| {
            shop.charge(order);
            Ok::<_, Error>(invoice)
        };
        mailed.set(Some(shop.engine.operation(STEP).key(order).fingerprint(order).run(render).await?));
        if mail_is_down { Err(None::<Error>) } else { Ok(()) }
    };
    let result = shop.engine.operation(CALLER).policy(policy).key(order).run(body).await;
    result.map(|()| mailed.take().unwrap()).map_err(|error| error.map(|error| error.kind()))
}

/// Runs the runbook's command that starts with `start`, on the record `id`.
fn resolve(shell: &Shell, start: &str, variables: [&str; 2], id: &str) {
    let [id_name, fence_name] = variables;
    let fence = shell.json(&format!("idem show {id}")).remove(0)["fence"].take();
    let command = runbook_of("IdemResultNotKept", start);
    shell.exits(0, &format!("{id_name}={id}; {fence_name}={fence}; echo y | {command}"));
}

fn store_result(shell: &Shell, id: &str, result: &Value) {
    shell.write("result.json", result.to_string());
    resolve(shell, r#"idem resolve "$ID""#, ["ID", "FENCE"], id);
}

#[tokio::test]
async fn a_caller_that_is_stuck_on_a_missing_result_finishes_without_repeating_the_step() {
    on_every_store(async |shop, shell| {
        let invoice = test_support::noise(900_000);
        let retry = async |mail_is_down| finish(shop, Policy::new(), "a", invoice.clone(), mail_is_down).await;
        assert_eq!(retry(true).await.err(), Some(None));
        assert_eq!(retry(false).await.err(), Some(Some(ErrorKind::ResultNotKept)));
        finish(shop, Policy::new(), "small", vec![1_u8], false).await.unwrap();

        let ls = format!("OPERATION={STEP}; {}", runbook_of("IdemResultNotKept", "idem ls"));
        let listed = shell.json(&ls);
        assert_eq!(listed.len(), 1);
        store_result(shell, listed[0]["id"].as_str().unwrap(), &json!(invoice));
        assert!(retry(false).await.unwrap() == invoice);
        shell.prints(0, &ls, "No matching records");
    })
    .await;
}

#[tokio::test]
async fn a_blocked_caller_that_is_stuck_on_an_undecodable_result_finishes_without_repeating_the_step() {
    on_every_store(async |shop, shell| {
        let unblock = || {
            let start = r#"idem resolve "$CALLER_ID""#;
            resolve(shell, start, ["CALLER_ID", "CALLER_FENCE"], &format!("{CALLER}::a"));
        };
        let policy = Policy::new().at_most_once();
        assert_eq!(finish(shop, policy, "a", 17_u32, true).await, Err(None));
        unblock();
        // A deploy has changed the step's return type.
        let retry = async || finish(shop, policy, "a", "another invoice".to_owned(), false).await;
        assert_eq!(retry().await, Err(Some(ErrorKind::Undecodable)));

        store_result(shell, &format!("{STEP}::a"), &json!("invoices/17.pdf"));
        assert_eq!(retry().await, Err(Some(ErrorKind::UnknownOutcome)));
        unblock();
        assert_eq!(retry().await.unwrap(), "invoices/17.pdf");
    })
    .await;
}

#[tokio::test]
async fn ls_and_stats_mark_every_finished_record_without_a_result() {
    let (server, engine, shell) = redis();
    pay(&engine, "large", test_support::noise(900_000)).await.unwrap();
    let discarding = engine.operation("pay").policy(Policy::new().discard_result()).key("discarded");
    discarding.run(async |_| Ok::<_, Error>(1)).await.unwrap();
    pay(&engine, "stored", 1).await.unwrap();
    leave_unknown(&engine, "pay", "unknown").await;
    // A listing reads only the start of a record, which may end inside a trace context.
    let traced = format!("k{}", "-".repeat(60));
    for (key, state, rest) in [("failed", 'F', "-"), ("empty", 'C', "b"), ("traced", 'C', traced.as_str())] {
        let (codec, payload) = rest.split_at(1);
        let record = format!("1{state}{codec}1--5GBwCWhO---1-kBI7nC2JqCnVtNL8YO5Ka{payload}");
        server.accepts(&["SET", &format!("idem:{{pay::{key}}}"), &record, "EX", "3600"]).unwrap();
    }

    for (key, has_result, column) in [
        ("large", json!(false), "none"),
        ("discarded", json!(false), "none"),
        ("failed", json!(false), "none"),
        ("stored", json!(true), "stored"),
        ("empty", json!(true), "stored"),
        ("traced", json!(true), "stored"),
        ("unknown", Value::Null, "-"),
    ] {
        assert_eq!(shell.json(&format!("idem ls --key {key}"))[0]["has_result"], has_result, "{key}");
        assert_eq!(shell.show(&format!("pay::{key}"))["has_result"], has_result, "{key}");
        let listing = shell.exits(0, &format!("idem ls --key {key}"));
        assert_eq!(listing.split_whitespace().nth_back(2), Some(column), "{listing}");
    }
    shell.prints(0, "idem show pay::empty", "Returns the stored result");
    assert_eq!(shell.json("idem ls --without-result").len(), 3);
    assert_eq!(shell.json("idem stats")[0]["without_result"], 3);
    let table = [
        "OPERATION  UNKNOWN  COMPLETED  FAILED  TOTAL  NO RESULT\n",
        "pay              1          5       1      7          3\n",
    ];
    assert_eq!(shell.exits(0, "idem stats"), table.concat());

    shell.exits(0, "idem ls --key stored --json | idem resolve --from - --erase --yes");
    assert_eq!(shell.json("idem stats")[0]["without_result"], 4);
}
