//! `resolve` and `forget`.

use std::convert::Infallible;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use idem::call::Errors;
use idem::http::{IdempotencyLayer, Verdict};
use idem::{Error, ErrorKind};
use serde::{Deserialize, Serialize};
use tower::{Layer as _, ServiceExt as _, service_fn};

use crate::support::{leave_unknown, pay, redis};

#[tokio::test]
async fn files_from_any_editor_are_stored_without_rounding() {
    let (_server, engine, shell) = redis();
    let text = format!("\u{feff}[\r\n\t\"Zoë\",\r\n\t{}\r\n]\r\n", u128::MAX);
    let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    for (key, content, source) in [
        ("a", text.clone().into_bytes(), "@file"),
        ("b", utf16(u16::to_le_bytes), "@file"),
        ("c", utf16(u16::to_be_bytes), "@- <file"),
    ] {
        leave_unknown(&engine, "pay", key).await;
        shell.write("file", content);
        let resolve = format!("idem resolve {} --yes --completed {source}", shell.target(&format!("pay::{key}")));
        for _ in 0..2 {
            assert_eq!(shell.json(&resolve)[0]["status"], "completed");
        }
        assert_eq!(pay(&engine, key, (String::new(), 0)).await.unwrap(), ("Zoë".to_owned(), u128::MAX));
    }
    shell.prints(0, "idem show pay::a --result --json", &format!("[\"Zoë\",{}]", u128::MAX));
}

#[tokio::test]
async fn invalid_or_unconfirmed_commands_write_nothing() {
    let (server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    let target = shell.target("pay::a");
    let before = server.command(&["GET", "idem:{pay::a}"]).unwrap();
    shell.write("latin1", b"\"Zo\xeb\"");
    shell.write("huge", vec![b' '; (16 << 20) + 1]);
    for (options, message) in [
        ("--completed '{\"a\":1,}'", "line 1 column 8"),
        ("--completed receipt.json", "@FILE"),
        ("--completed ''", "invalid JSON"),
        ("--failed '1 2'", "trailing characters"),
        (r#"--completed '"\ud800"'"#, "invalid JSON"),
        ("--completed @missing", "cannot read missing"),
        ("--completed @latin1", "UTF-8"),
        ("--completed @huge", "16 MiB"),
        ("--completed 1 --run-again", "cannot be used with"),
        ("--completed 1 --body 1", "cannot be used with"),
        ("--completed 1 --retention 0s", "between"),
        ("--run-again --retention 1h", "cannot be used with"),
        ("--http 201 --body '{'", "invalid JSON"),
        ("--http 204 --body 1", "cannot have a body"),
        ("--http 201 --header 'Set-Cookie: a=b'", "never stores"),
        ("--http 201 --header 'a: b\nc: d'", "--header"),
        ("", "required"),
    ] {
        shell.prints(2, &format!("idem resolve {target} --yes {options}"), message);
    }
    shell.prints(2, &format!("idem resolve {target} --completed @-"), "--yes");
    for command in ["idem resolve --completed 1", "idem resolve --run-again", "idem forget"] {
        shell.prints(6, &format!("{command} {target}"), "--yes");
        shell.prints(6, &format!("echo n | {command} {target}"), "Next call");
        shell.prints(4, &format!("{command} pay::a --fence 1 --yes"), "different fencing token");
        shell.prints(3, &format!("{command} pay::b --fence 1 --yes --json"), r#"{"error":"not_found""#);
    }
    assert_eq!(server.command(&["GET", "idem:{pay::a}"]).unwrap(), before);
}

#[tokio::test]
async fn a_record_that_changes_during_the_prompt_is_left_alone() {
    let (_server, engine, shell) = redis();
    for (key, command, status) in [("a", "resolve --completed 1", "unknown"), ("b", "forget", "completed")] {
        leave_unknown(&engine, "pay", key).await;
        let id = format!("pay::{key}");
        let target = shell.target(&id);
        let mut prompt = shell.command(&format!("idem {command} {target}"));
        let mut prompt = prompt.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        BufReader::new(prompt.stderr.as_mut().unwrap()).skip_until(b'?').unwrap();
        if status == "unknown" {
            shell.exits(0, &format!("idem resolve {target} --run-again --yes"));
            leave_unknown(&engine, "pay", key).await;
        } else {
            shell.exits(0, &format!("idem resolve {target} --completed 2 --yes"));
        }
        prompt.stdin.take().unwrap().write_all(b"y\n").unwrap();
        assert_eq!(prompt.wait().unwrap().code(), Some(4));
        assert_eq!(shell.show(&id)["status"], status);
    }
}

#[tokio::test]
async fn a_final_error_is_replayed_for_the_given_retention() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum PayError {
        Declined,
        Idem(String),
    }
    impl From<Error> for PayError {
        fn from(error: Error) -> Self {
            Self::Idem(error.to_string())
        }
    }
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    shell.exits(0, &format!(r#"idem resolve {} --failed '"Declined"' --retention 30d -y"#, shell.target("pay::a")));
    let call = engine.operation("pay").key("a").errors(Errors::new().keep(|_: &PayError| true));
    assert_eq!(call.run(async |_| Ok(())).await, Err(PayError::Declined));
    assert_eq!(shell.show("pay::a")["ttl_seconds"].as_u64().unwrap().div_ceil(86_400), 30);
}

#[tokio::test]
async fn a_result_that_no_replica_has_is_not_reported_as_durable() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    let resolve = format!("idem resolve {} --completed 1 --yes", shell.target("pay::a"));
    for _ in 0..2 {
        shell.prints(1, &format!("{resolve} --durability replicated:1"), "not known to be durable");
    }
    assert_eq!(pay(&engine, "a", 2).await.unwrap(), 1);
}

#[tokio::test]
async fn only_forget_removes_a_result() {
    let (_server, engine, shell) = redis();
    pay(&engine, "a", 1).await.unwrap();
    let target = shell.target("pay::a");
    for outcome in ["--completed 2", "--failed 1", "--run-again"] {
        shell.prints(4, &format!("idem resolve {target} {outcome} --yes"), "only an unknown outcome");
    }
    shell.prints(0, &format!("echo y | idem forget {target}"), "is now deleted");
    assert_eq!(pay(&engine, "a", 3).await.unwrap(), 3);
}

#[tokio::test]
async fn a_running_attempt_is_only_freed_on_request() {
    let (_server, engine, shell) = redis();
    let call = engine.operation("pay").key("a").run(async |_| {
        let target = shell.target("pay::a");
        shell.prints(4, &format!("idem resolve {target} --completed 1 --yes"), "still running");
        shell.prints(4, &format!("idem forget {target} --yes"), "--running");
        shell.prints(0, &format!("idem forget {target} --running --yes"), "is now released");
        Ok::<_, Error>(1)
    });
    assert_eq!(call.await.unwrap_err().kind(), ErrorKind::LeaseLost);
    assert_eq!(pay(&engine, "a", 2).await.unwrap(), 2);
}

#[tokio::test]
async fn the_http_layer_replays_a_resolved_response() {
    let (_server, engine, shell) = redis();
    let service = IdempotencyLayer::new(&engine, |_| Some("acme")).name("http").layer(service_fn(async |_| {
        Ok::<_, Infallible>(Response::builder().status(504).extension(Verdict::Unknown).body(String::new()).unwrap())
    }));
    for (key, header, file, body, shown) in [
        (
            "json",
            "Location: /7",
            &b"\xef\xbb\xbf{\"id\":7}\r\n"[..],
            &b"{\"id\":7}"[..],
            "application/json\n\n{\"id\":7}",
        ),
        ("accents", "Location: /café", b"1", b"1", "application/json\n\n1"),
        ("binary", "Content-Type: image/png", b"\xff\xfe\r\n", b"\xff\xfe\r\n", "(base64): //4NCg=="),
        ("text", "Content-Type: text/plain", b"\x1b[2J", b"\x1b[2J", r"\u{1b}[2J"),
    ] {
        let request = Request::post("/").header("idempotency-key", key).body(String::new()).unwrap();
        assert_eq!(service.clone().oneshot(request.clone()).await.unwrap().status(), 504);
        let id = shell.json("idem ls --status unknown")[0]["id"].to_string();
        let resolve = format!("idem resolve {} --yes", shell.target(&id));
        shell.prints(2, &format!("{resolve} --completed 1"), "--http");
        shell.write("body", file);
        shell.exits(0, &format!("{resolve} --http 201 --header '{header}' --body @body"));

        let replay = service.clone().oneshot(request).await.unwrap();
        let (name, value) = header.split_once(": ").unwrap();
        assert_eq!((replay.status().as_u16(), replay.headers()[name].as_bytes()), (201, value.as_bytes()));
        assert_eq!(replay.into_body().collect().await.unwrap().to_bytes(), body);
        shell.prints(0, &format!("idem show {id} --result"), shown);
    }
}

#[tokio::test]
async fn a_durability_level_that_the_server_rejects_does_not_hide_the_write() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    let resolve = format!("idem resolve {} --completed 1 --yes --durability fsynced", shell.target("pay::a"));
    shell.prints(1, &resolve, "the change may have been applied");
    assert_eq!(pay(&engine, "a", 2).await.unwrap(), 1);
}

#[tokio::test]
async fn forget_frees_a_key_that_is_bound_after_a_lookup_and_a_decline() {
    crate::support::on_every_store(async |shop, shell| {
        for (order, is_declined) in [("a".to_owned(), true), ("long".repeat(100), true), ("b".to_owned(), false)] {
            let pay = async |card: &str, reply: Result<(), Option<Error>>| {
                let call = shop.engine.operation("pay").key(&order).fingerprint(card).at_most_once();
                let errors = Errors::new();
                let errors = if card == "declined" { errors.reject(|_| true) } else { errors };
                call.errors(errors).recover(async || Ok(None)).at_once().run(async |_| reply).await
            };
            let call = shop.engine.operation("pay").key(&order).fingerprint("declined").at_most_once();
            assert_eq!(call.run(async |_| Err::<(), _>(None::<Error>)).await, Err(None));
            if is_declined {
                assert_eq!(pay("declined", Err(None)).await, Err(None));
            }
            assert_eq!(pay("good", Ok(())).await.unwrap_err().map(|error| error.kind()), Some(ErrorKind::Mismatch));

            let id = format!("--operation pay --key {order}");
            shell.prints(0, &format!("idem show {id}"), "bound: different arguments");
            let command = format!("idem forget {} --yes", shell.target(&id));
            for _ in 0..2 {
                shell.prints(0, &command, "is now released");
            }
            assert_eq!(shell.show(&id)["bound_to_arguments"], false);
            assert_eq!(pay("good", Ok(())).await, Ok(()));
            shop.charge(&order);
        }
    })
    .await;
}
