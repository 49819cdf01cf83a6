//! Which requests match by default, and what comparing them costs.

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::repeat;
use http::header::{HOST, IF_MATCH};
use http::request::Builder;
use idem::http::{IdempotencyLayer, KeptResponse};
use idem::{Engine, Policy};
use serde_json::{Value, json};

use crate::direct::{FORM, JSON, KEY, block_on, call, counter, matches, post, shared, typed};
use crate::support::{engine, on_both, redis};

type Pair = [(Builder, String); 2];

fn bodies(content_type: &str, bodies: [&str; 2]) -> Pair {
    bodies.map(|body| (typed(content_type), body.to_owned()))
}

fn uris(uris: [&str; 2]) -> Pair {
    uris.map(|uri| (post(uri), String::new()))
}

fn headers(name: &str, values: [&str; 2]) -> Pair {
    values.map(|value| (post("/").header(name, value), "1".to_owned()))
}

pub(crate) fn multipart(subtype: &str, boundary: &str, parts: &[&str]) -> (Builder, String) {
    let body = format!("--{boundary}\r\n{}\r\n--{boundary}--\r\n", parts.join(&format!("\r\n--{boundary}\r\n")));
    (typed(&format!("multipart/{subtype}; boundary={boundary}")), body)
}

fn field(name: &str, value: &str) -> String {
    format!("Content-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}")
}

fn forms(first: &[&str], second: &[&str]) -> Pair {
    [multipart("form-data", "1", first), multipart("form-data", "2", second)]
}

async fn assert_all(expected: bool, pairs: Vec<Pair>) {
    let mut wrong = Vec::new();
    for (index, pair) in pairs.into_iter().enumerate() {
        if matches(shared(), pair).await != expected {
            wrong.push(index);
        }
    }
    assert!(wrong.is_empty(), "cases {wrong:?}");
}

#[tokio::test]
async fn different_requests_never_match() {
    let a1 = &field("a", "100");
    let a2 = &field("a", "200");
    let b = &field("b", "x");
    let pairs = vec![
        bodies(JSON, [r#"{"wei":20000000000000000001}"#, r#"{"wei":20000000000000000999}"#]),
        bodies(JSON, ["0.10000000000000000001", "0.10000000000000000002"]),
        bodies(JSON, ["1e-400", "2e-400"]),
        bodies(JSON, ["1e99999999999999999998", "1e99999999999999999999"]),
        bodies(JSON, ["1", "1.0"]),
        bodies(JSON, [r#"{"a":1,"a":3}"#, r#"{"a":2,"a":3}"#]),
        bodies(JSON, [r#"{"a":1,"a":2}"#, r#"{"a":2,"a":1}"#]),
        bodies(JSON, [r#"{"a":null}"#, "{}"]),
        bodies(JSON, [r#""\ud800""#, r#""\ud801""#]),
        bodies(JSON, ["[1,2]", "[1 2]"]),
        bodies(FORM, ["a=%FF", "a=%FE"]),
        bodies(FORM, ["a=1&a=2", "a=2&a=1"]),
        bodies(FORM, ["a=1&b=2", "a=1%26b=2"]),
        bodies(FORM, ["a=+", "a=%2B"]),
        bodies(FORM, ["i[][a]=1&i[][b]=2&i[][a]=3", "i[][a]=1&i[][a]=3&i[][b]=2"]),
        bodies(FORM, [r#"{"a":"%41"}"#, r#"{"a":"A"}"#]),
        uris(["/a/b", "/a%2Fb"]),
        uris(["/%2F", "/%%32F"]),
        uris(["/a", "/A"]),
        headers("content-type", [JSON, "application/json; version=2"]),
        headers("content-type", ["text/plain; charset=utf-8", "text/plain; charset=utf-16"]),
        headers("content-range", ["bytes 0-0/2", "bytes 1-1/2"]),
        headers("content-encoding", ["gzip", "br"]),
        forms(&[a1], &[a2]),
        forms(&[a1, a2], &[a2, a1]),
        forms(&["x: a\r\nx: c\r\n\r\n"], &["x: b\r\nx: c\r\n\r\n"]),
        forms(&["\r\na\r\n\r\nc"], &["\r\nb\r\n\r\nc"]),
        forms(&[&field(r"a\b", "")], &[&field("ab", "")]),
        [multipart("mixed", "z", &[a1, b]), multipart("mixed", "z", &[b, a1])],
        headers("content-type", ["a/b; x=1; y=2", r#"a/b; x="1; y=2""#]),
        headers("content-type", ["a/b; x=1; x=2", "a/b; x=2; x=1"]),
        headers("content-type", [r#"a/b; x="1"2"#, r#"a/b; x="1"3"#]),
        headers("content-type", [r#"a/b; x="1"#, "a/b; x=1"]),
        headers("content-type", ["a/b; x", "a/b; y"]),
        bodies("application/json; charset=iso-8859-1", [r#""é""#, r#""\u00e9""#]),
        bodies("application/json; charset=utf-7", [r#""+AGE-""#, r#""\u002bAGE-""#]),
        // Form parsers end the headers at the first CRLF CRLF, so these contents are `b` and `a\r\n\r\nb`.
        forms(&["content-disposition: form-data; name=a\n\na\r\n\r\nb"], &[&field("a", "a\r\n\r\nb")]),
        forms(&["x: 1\r\n z: 3\r\ny: 2\r\n\r\n"], &["x: 1\r\ny: 2\r\n z: 3\r\n\r\n"]),
    ];
    assert_all(false, pairs).await;
}

#[tokio::test]
async fn spelling_does_not_matter() {
    let a = &field("a", "1 --1");
    let b = &field("b", "2");
    let long = "x".repeat(100_000);
    let nested =
        |inner| format!("content-type: multipart/mixed; boundary={inner}\r\n\r\n{}", multipart("mixed", inner, &[b]).1);
    let pairs = vec![
        bodies(JSON, [&format!(r#"{{"a":"{long}","b":1}}"#), &format!(r#"{{"b":1,"a":"{long}"}}"#)]),
        bodies(JSON, [r#"["é/",1.50,0.0]"#, r#" [ "\u00e9\/" , 0.015E+2, 0e5 ] "#]),
        bodies(FORM, ["a=1&b=2+3", "b=2%203&%61=1"]),
        uris(["/?a=1&b=2", "/?b=2&a=1"]),
        uris(["/~%2f?a=~", "/%7e%2F?a=%7E"]),
        headers("content-type", [JSON, "Application/JSON; Charset=\"UTF-8\""]),
        headers("content-type", ["a/b; x=1; y=2", "a/b;Y=\"2\";x=1"]),
        headers("content-encoding", ["gzip", "GZIP"]),
        forms(&[a, b], &[b, a]),
        forms(&[b], &["content-disposition: Form-Data;NAME=b\r\n\r\n2"]),
        forms(&[&nested("p")], &[&nested("q")]),
        ["p", "q"].map(|boundary| multipart("related", boundary, &[a, "\r\nno headers"])),
        [multipart("form-data", "p", &[a]), (typed("Multipart/Form-Data; Boundary=\"q\""), multipart("", "q", &[a]).1)],
        ["a~|`1", "a~|`2"].map(|boundary| multipart("form-data", boundary, &[a])),
        ["----=_Part_1", "===2==="].map(|boundary| multipart("form-data", boundary, &[a])),
        ["p", "q"].map(|boundary| multipart("related; type=application/dicom", boundary, &[a])),
        headers("content-type", ["a/b;; x=1 ;", r#"a/b; x="\1""#]),
        bodies("application/json;charset=utf8", [r#"{"a":"é","b":2}"#, r#"{"b":2,"a":"é"}"#]),
        bodies("application/json; charset=ISO-8859-1", [r#"{"a":1,"b":2}"#, r#"{"b":2,"a":1}"#]),
        forms(&["X:1 \r\ny:\t2\r\n\r\n"], &["y: 2\r\nx: 1\r\n\r\n"]),
    ];
    assert_all(true, pairs).await;
}

#[tokio::test]
async fn a_record_with_the_former_fingerprint_replays() {
    on_both(async |engine: Engine| {
        let body = r#"{"wei":20000000000000000001}"#;
        let payload: Value = serde_json::from_str(body).expect("JSON");
        let former = json!({"method": "POST", "path": "/", "media_type": JSON, "payload": payload});
        let stored = async |_| Ok::<_, idem::Error>(KeptResponse::from(http::Response::new("stored")));
        engine.operation("http").key(KEY).fingerprint(&former).run(stored).await.expect("stored");
        let app = counter().layer(IdempotencyLayer::shared(&engine).name("http"));
        assert_eq!(call(&app, typed(JSON), body).await.text(), "stored");
        assert_eq!(call(&app, typed(JSON), r#"{"wei":1}"#).await.status, 422);
    })
    .await;
}

#[tokio::test]
async fn a_record_that_expires_after_a_mismatch_is_not_recreated_with_the_former_fingerprint() {
    let server = Arc::new(redis());
    let engine = engine(&server, Policy::new());
    let call = |arguments: &str| engine.operation("pay").key("k").fingerprint(arguments);
    let run = async |call: idem::call::Call, value: u8| call.run(async |_| Ok::<_, idem::Error>(value)).await;
    assert_eq!(run(call("former"), 1).await, Ok(1));
    let expiring = Arc::clone(&server);
    let former = Arc::new(move || {
        expiring.command(&["DEL", "idem:{pay::k}"]).expect("a reply");
        vec![idem::call::Fingerprint::of("former").expect("a fingerprint")]
    });
    assert_eq!(run(call("current").or_fingerprints(former), 2).await, Ok(2));
    assert_eq!(run(call("current"), 3).await, Ok(2));
}

/// Stored records contain these fingerprints, so they must never change.
#[tokio::test]
async fn fingerprints_are_frozen() {
    let server = redis();
    let app = counter().layer(IdempotencyLayer::shared(&engine(&server, Policy::new())).name("http"));
    let mut found = Vec::new();
    let requests = || {
        [
            (post("/%7e%2f?b=2&a[]=1").header("content-range", "bytes 0-299/300"), "x".repeat(300)),
            (typed("application/json; v=2"), r#"{"bb":[1,1.50,null],"c":"\n"}"#.to_owned()),
            (typed(FORM), "b=2+3&a".to_owned()),
            multipart(
                "form-data",
                "p",
                &[&field("b", "2"), &format!("X: y\r\nContent-Type: a/b\r\n{}", field("a", "1"))],
            ),
        ]
    };
    let former =
        ["-0NDkodGzeqdfi8_6u5He_", "-oV7lU6m29s7jBpuAbxSNg", "-d6tIBOWrwXRi796ObUiyW", "-OOP0LniFr7HkCpX8BwVz2"];
    let name = format!("idem:{{http::{KEY}}}");
    for ((first, retry), former) in requests().into_iter().zip(requests()).zip(former) {
        call(&app, first.0, first.1).await;
        let record = server.command(&["GET", &name]).expect("a reply");
        found.push(record.text().expect("a record")[18..40].to_owned());
        server.command(&["SETRANGE", &name, "18", former]).expect("a reply");
        assert!(call(&app, retry.0, retry.1).await.is_replay(), "{former}");
        server.command(&["DEL", &name]).expect("a reply");
    }
    assert_eq!(
        found,
        ["-hRxRr5Qwv-eRUJJdNzg6q", "2XHzb8iBb_LzbrRRRNgAEy", "-mOPpzQEmJ6v7C_7xx5CKA", "0KY5w6QlzEEIBhGE46IMpE"]
    );
}

/// Whether a request counts as malformed is part of its fingerprint, so updating a parser must not change it.
#[tokio::test]
async fn fingerprints_of_options_and_unusual_requests_are_frozen() {
    let server = redis();
    let layer = || IdempotencyLayer::shared(&engine(&server, Policy::new())).name("http");
    let json = |body: &str| (typed(JSON).header("host", "Shop").header("if-match", "A"), body.to_owned());
    let deep = |depth| json(&("[".repeat(depth) + &"]".repeat(depth)));
    let cases = [
        (layer().compare_nothing(), json("1")),
        (layer().compare_headers([IF_MATCH, HOST]), json("1")),
        (layer().compare_with(|_, body| Some(body.len())), json("1")),
        (layer(), json(r#"[1e999,-0,-0.0,"\ud83d\ude00",{"$serde_json::private::Number":1}]"#)),
        (layer(), json(r#""\ud800""#)),
        (layer(), json("\u{feff}1")),
        (layer(), deep(128)),
        (layer(), deep(129)),
        (layer(), (post("/%zz?%=%f").header("content-type", "a/b; c"), String::new())),
        (layer(), multipart("mixed", "p", &["x: \x0b\r\n\r\n", "x : 1\r\n\r\n", "\r\n", "", &field("é", "")])),
    ];
    let name = format!("idem:{{http::{KEY}}}");
    let mut found = Vec::new();
    for (layer, (request, body)) in cases {
        call(&counter().layer(layer), request, body).await;
        found.push(server.command(&["GETDEL", &name]).expect("a reply").text().expect("a record")[18..40].to_owned());
    }
    assert_eq!(
        found,
        [
            "-RWVyjKj6zPRvhGLb_XVl4",
            "1X-8wx7QcnnrgvlSTN5Ebe",
            "1HATp-b-JHGeQE3RDsUFuT",
            "-JdITVDHRpLiwItFhzrKis",
            "-vFjy_p48mRRaVFJsbrcn_",
            "1ocM1q3ju4K32Vz6bW8VgH",
            "2uyEt5J5i1C4QrKjnonXEK",
            "0DyDExofk-y_r0GBdqTnKu",
            "-ifT5xYvXBAfet_Nl98R5X",
            "0Y8to4BJu9YgJhWvcLg91c"
        ]
    );
}

/// Returns bodies of about `size` bytes that are expensive to parse.
fn expensive(size: usize) -> [(&'static str, String); 10] {
    let fill = |text: &str| text.repeat(size / text.len());
    let multipart = "multipart/form-data; boundary=x";
    [
        ("text/plain", fill("x")),
        (multipart, fill("x")),
        (multipart, fill(&format!("--x\r\n{}\r\n", field("a", ""))) + "--x--"),
        (multipart, fill("--x\r\n\r\n") + "--x--"),
        (FORM, fill("b=&a=&")),
        (JSON, fill("[")),
        (JSON, format!("[{}0]", fill("1.5,"))),
        (JSON, format!(r#"{{{}"":0}}"#, fill(r#""b":0,"\n":0,"#))),
        (JSON, format!("{}[{}0]{}", r#"{"b":0,"a":"#.repeat(120), fill("1,"), "}".repeat(120))),
        (multipart, format!("--x\r\ncontent-type: a/b{}\r\n\r\n\r\n--x--", fill(";a="))),
    ]
}

/// Also prints the time per body, for use with `--release --nocapture`.
#[test]
fn memory_grows_linearly_up_to_the_limit() {
    for size in [125_000, 2_000_000] {
        for (index, (content_type, body)) in expensive(size).into_iter().enumerate() {
            let app = counter().layer(shared());
            let started = Instant::now();
            let used =
                allocation_counter::measure(|| assert_eq!(block_on(call(&app, typed(content_type), body)).status, 200));
            println!("{index} {content_type}, {size} bytes: {:?}, peak {}", started.elapsed(), used.bytes_max);
            let factor = if index < 2 { 1 } else { 20 };
            assert!(used.bytes_max < factor * size as u64, "case {index}: {used:?}");
        }
    }
}

#[tokio::test]
async fn an_endless_body_gets_413() {
    for content_type in [JSON, FORM, "multipart/mixed; boundary=x", "text/plain"] {
        let body = Body::from_stream(repeat(Ok::<_, String>(Bytes::from_static(&[b'x'; 4096]))));
        call(&counter().layer(shared()), typed(content_type), body).await.assert_problem(413, "too_large");
    }
}
