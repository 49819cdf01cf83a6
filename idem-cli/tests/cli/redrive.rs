//! `idem redrive`. The tests for RabbitMQ and Kafka run in `cargo xtask ci --only brokers`.

#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
mod streams;

use std::io::Read as _;
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use idem::queue::{Delivery, History, Message, Reason, Source};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::support::{PATIENCE, Shell};

fn payments(count: usize) -> Vec<Message> {
    (0..count).map(|n| Message::new(n.to_string()).with_key("customer")).collect()
}

/// Dead letters as a consumer of any release writes them.
fn letters(count: usize, reason: &'static str) -> Vec<Message> {
    payments(count).into_iter().map(|message| message.with_header("idem-dead-reason", reason)).collect()
}

async fn next<S: Source>(source: &S) -> Delivery<S::Receipt> {
    let receiving = async {
        loop {
            if let Some(delivery) = source.receive(1).await.unwrap().pop() {
                return delivery;
            }
        }
    };
    timeout(PATIENCE, receiving).await.unwrap()
}

/// Dead-letters the five messages in the queue, of which the first has been failing for 13 hours, and redrives them.
///
/// `command` names the queue, and `report` is what makes it count by reason.
async fn recover_from_a_bad_deploy(mut source: impl Source, shell: &Shell, command: &str, report: &str) {
    source.start(1).await.unwrap();
    for n in 0..5 {
        let mut delivery = next(&source).await;
        if n == 0 {
            let since = UNIX_EPOCH.elapsed().unwrap().saturating_sub(Duration::from_hours(13)).as_millis();
            delivery.history = History::parse(&format!("1:1:{since}")).unwrap();
        }
        source.dead_letter(&delivery, &Reason::unparsable("")).await.unwrap();
        source.ack(&delivery).await.unwrap();
    }
    let text = shell.exits(0, &format!("{command} {report}"));
    for expected in ["unparsable      4  move", "skip: older than 12h", "first failed 13h0", "--yes to move 4 dead"] {
        assert!(text.contains(expected), "{text}");
    }
    let other = shell.json(&format!("{command} {report} --reason crashed,other")).remove(0);
    assert_eq!(
        (&other["skipped"], &other["moved"], &other["total"]),
        (&json!({"unparsable": 5}), &json!(0), &json!(5))
    );
    assert!(other["oldest_age_seconds"].as_u64() >= Some(13 * 3600) && other["oldest_selected_age_seconds"].is_null());
    shell.prints(2, &format!("{command} --reason unparseable"), "unknown reason");

    assert_eq!(shell.json(&format!("{command} --limit 3 --yes"))[0]["moved"], 3);
    shell.prints(0, &format!("{command} --yes"), "Moved 1 dead letter.");
    assert_eq!(shell.json(&format!("{command} --newer-than any --yes"))[0]["selected"], json!({"unparsable": 1}));
    for expected in ["1", "2", "3", "4", "0"] {
        let delivery = next(&source).await;
        assert_eq!(delivery.message.payload, expected);
        source.ack(&delivery).await.unwrap();
    }
    shell.prints(0, &format!("{command} {report}"), "There are no dead letters");
    source.close().await.unwrap();
}

/// Sends SIGINT to a command once it is under way, and returns how many messages it says it has moved.
async fn interrupt(shell: &Shell, command: &str, is_under_way: impl AsyncFnMut() -> bool) -> usize {
    signal(shell, &format!("exec {command}"), "INT", 1, is_under_way).await
}

/// Sends a signal to a command once it is under way, checks its exit code, and returns how many messages it has moved.
async fn signal(
    shell: &Shell,
    command: &str,
    name: &str,
    code: i32,
    mut is_under_way: impl AsyncFnMut() -> bool,
) -> usize {
    let mut child =
        shell.command(&format!("{command} --json")).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    while !is_under_way().await {
        assert!(child.try_wait().unwrap().is_none(), "{command}");
        sleep(Duration::from_millis(5)).await;
    }
    assert!(Command::new("sh").args(["-c", &format!("kill -{name} {}", child.id())]).status().unwrap().success());
    let mut printed = String::new();
    child.stdout.take().unwrap().read_to_string(&mut printed).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(code), "{printed}");
    serde_json::from_str::<serde_json::Value>(&printed).unwrap()["moved"].as_u64().unwrap().try_into().unwrap()
}

#[test]
fn invalid_arguments_are_rejected_before_connecting() {
    let shell = Shell::new("");
    for (line, expected) in [
        ("redis q --group g", "--broker"),
        ("redis q --group g --broker amqp://user:hunter2@broker.invalid", "expected a URL such as redis://"),
        ("redis q --group g --broker redis://user:hunter2/@broker.invalid", "percent-encode"),
        ("redis q --group g --broker redis://broker.invalid --prefix app", "--prefix describes the store"),
        ("redis q --group g --broker redis://broker.invalid --limit 0", "--limit"),
        ("redis q --group g --broker redis://broker.invalid --newer-than 12", "--newer-than"),
        ("rabbitmq q --broker x", if cfg!(feature = "rabbitmq") { "amqp://HOST" } else { "--features rabbitmq" }),
        ("kafka q --group g", if cfg!(feature = "kafka") { "no broker given" } else { "--features kafka" }),
    ] {
        let text = shell.exits(2, &format!("idem redrive {line}"));
        assert!(text.contains(expected) && !text.contains("hunter2"), "{line}: {text}");
    }
}
