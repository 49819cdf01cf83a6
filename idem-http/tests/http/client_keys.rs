//! A client's key that a handler passes to a function.

use std::cell::Cell;

use axum::Router;
use http::Request;
use idem::call::{Fingerprint, InvalidKey, Key};
use idem::http::{ClientKey, KeyHeader, Problem, parse_key};
use idem::{Engine, Error, ErrorKind, IdempotencyKey, idempotent};

use crate::direct::call;

thread_local! {
    static RUNS: Cell<u32> = const { Cell::new(0) };
}

fn run() -> u32 {
    RUNS.set(RUNS.get() + 1);
    RUNS.get()
}

fn key(text: &str) -> ClientKey {
    parse_key([text]).expect("a valid key")
}

fn missing() -> ClientKey {
    parse_key([""; 0]).expect("no key")
}

#[idempotent(name = "unscoped", key = key)]
async fn unscoped(key: ClientKey) -> Result<u32, Error> {
    Ok(run())
}

#[idempotent(name = "scoped", scope = tenant, key = key, detach)]
async fn scoped(tenant: &str, key: &ClientKey) -> Result<u32, Error> {
    Ok(run())
}

#[idempotent(name = "paired", key = (tenant, key))]
async fn paired(tenant: &str, key: ClientKey) -> Result<u32, Error> {
    Ok(run())
}

#[derive(IdempotencyKey)]
struct Wrapped(ClientKey);

#[tokio::test]
async fn a_handler_cannot_pass_its_key_to_a_function_without_a_scope() {
    idem::test_engine!();
    let handler = async |KeyHeader(key): KeyHeader| unscoped(key).await.map(drop).map_err(Problem::from);
    let app = Router::new().fallback(handler);
    for request in [Request::post("/").header("idempotency-key", "1"), Request::post("/")] {
        call(&app, request, "").await.assert_problem(500, "config");
    }
    let message = unscoped(key("1")).await.unwrap_err().to_string();
    assert!(message.contains("`scope`") && message.contains("`key.shared()`"), "{message}");
    assert_eq!(RUNS.get(), 0);
}

#[test]
fn a_handler_of_actix_web_cannot_either() {
    use actix_web::test::{TestRequest, call_service, init_service};
    use actix_web::{App, HttpRequest, web};

    let handler = async |request: HttpRequest| {
        let key = parse_key(request.headers().get_all("idempotency-key"))?;
        Ok::<_, Problem>(unscoped(key).await?.to_string())
    };
    actix_web::rt::System::new().block_on(async {
        idem::test_engine!();
        let app = init_service(App::new().default_service(web::to(handler))).await;
        let request = TestRequest::post().insert_header(("idempotency-key", "1"));
        assert_eq!((call_service(&app, request.to_request()).await.status().as_u16(), RUNS.get()), (500, 0));
    });
}

#[tokio::test]
async fn no_wrapper_makes_a_clients_key_a_whole_key() {
    #[idempotent(name = "field", key = request.0, skip_all)]
    async fn field(request: Wrapped) -> Result<u32, Error> {
        Ok(run())
    }

    idem::test_engine!();
    let wrapped: [&dyn IdempotencyKey; 7] = [
        &key("a:1"),
        &Some(key("1")),
        &(key("1"),),
        &[key("1")],
        &Box::new(key("1")),
        &Wrapped(key("1")),
        &(key("1"), key("2")),
    ];
    for (case, key) in wrapped.into_iter().enumerate() {
        let call = || Engine::current().operation(case.to_string()).key(key);
        let error = call().run(async |_| Ok::<_, Error>(())).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "case {case}");
        assert_eq!(call().scope("acme").run(async |_| Ok::<_, Error>(())).await, Ok(()), "case {case}");
    }
    assert_eq!(field(Wrapped(key("1"))).await.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn a_constant_does_not_separate_tenants() {
    const PREFIX: &str = "invoice";

    #[idempotent(name = "literal", key = ("invoice", 2, key))]
    async fn literal(key: ClientKey) -> Result<u32, Error> {
        Ok(run())
    }

    #[idempotent(name = "constant", key = (PREFIX, (request.0, "v2")), skip_all)]
    async fn constant(request: Wrapped) -> Result<u32, Error> {
        Ok(run())
    }

    #[idempotent(name = "prefixed", key = (tenant, PREFIX, key))]
    async fn prefixed(tenant: &str, key: ClientKey) -> Result<u32, Error> {
        Ok(run())
    }

    idem::test_engine!();
    assert_eq!(literal(key("1")).await.unwrap_err().kind(), ErrorKind::Config);
    assert_eq!(constant(Wrapped(key("1"))).await.unwrap_err().kind(), ErrorKind::Config);
    assert_eq!((prefixed("acme", key("1")).await, prefixed("globex", key("1")).await), (Ok(1), Ok(2)));
    // The record is the one that a plain tuple has.
    let plain = Engine::current().operation("prefixed").key(&("acme", PREFIX, "1"));
    assert_eq!(plain.run(async |_| Ok::<_, Error>(run())).await, Ok(1));
}

#[tokio::test]
async fn a_scope_or_another_part_separates_tenants() {
    idem::test_engine!();
    for _ in 0..2 {
        assert_eq!((scoped("acme", &key("1")).await, scoped("globex", &key("1")).await), (Ok(1), Ok(2)));
        assert_eq!((paired("acme", key("1")).await, paired("", key("1")).await), (Ok(3), Ok(4)));
    }
}

#[tokio::test]
async fn a_missing_or_invalid_header_is_no_key_even_in_a_tuple() {
    idem::test_engine!();
    let handler = async |KeyHeader(key): KeyHeader| paired("acme", key).await.map(drop).map_err(Problem::from);
    let app = Router::new().fallback(handler);
    for request in [Request::post("/").header("idempotency-key", "a,b"), Request::post("/")] {
        call(&app, request, "").await.assert_problem(400, "invalid_key");
    }
    assert_eq!((Key::of(&missing()), RUNS.get()), (Err(InvalidKey::Missing), 0));
}

#[test]
fn the_stored_key_and_the_fingerprint_are_those_of_an_option() {
    for key in [key("1"), key("a:b {c} 100%"), key("-1"), missing()] {
        let text = key.clone().shared();
        assert_eq!(Key::of(&key), Key::of(&text));
        assert_eq!(Key::of(&("acme", (&key, 7))), Key::of(&("acme", (&text, 7))));
        assert_eq!(Fingerprint::of(&key), Fingerprint::of(&text));
        assert_eq!(Fingerprint::of(&json_object(&key)), Fingerprint::of(&json_object(&text)));
        assert_eq!(serde_json::from_value::<ClientKey>(serde_json::json!(key)).unwrap(), key);
        assert_eq!((key.is_missing(), format!("{key:?}")), (text.is_none(), format!("{text:?}")));
    }
}

/// A fingerprint leaves out an entry that is `None`.
fn json_object<T>(value: T) -> std::collections::BTreeMap<&'static str, T> {
    [("key", value)].into()
}
