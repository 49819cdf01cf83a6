//! A client's key that a handler passes to a function.

use std::cell::Cell;

use axum::Router;
use http::Request;
use idem::call::{Fingerprint, InvalidKey, Key};
use idem::http::{ClientKey, IdempotencyLayer, KeyHeader, Problem, parse_key};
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
    text.into()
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

#[idempotent(name = "paired", key = (tenant, key), unscoped)]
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
    assert!(message.contains("`scope`") && message.contains("`unscoped`"), "{message}");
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
async fn any_key_that_contains_a_clients_key_needs_a_scope_or_unscoped() {
    #[idempotent(name = "field", key = request.0, skip_all)]
    async fn field(request: Wrapped) -> Result<u32, Error> {
        Ok(run())
    }

    idem::test_engine!();
    let wrapped: [&dyn IdempotencyKey; 9] = [
        &key("a:1"),
        &Some(key("1")),
        &(key("1"),),
        &[key("1")],
        &Box::new(key("1")),
        &Wrapped(key("1")),
        &(key("1"), key("2")),
        &("invoice", key("1")),
        &(2027, key("1")),
    ];
    for (case, key) in wrapped.into_iter().enumerate() {
        let call = || Engine::current().operation(case.to_string()).key(key);
        let error = call().run(async |_| Ok::<_, Error>(())).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "case {case}");
        assert_eq!(call().scope("acme").run(async |_| Ok::<_, Error>(())).await, Ok(()), "case {case}");
        assert_eq!(call().unscoped().run(async |_| Ok::<_, Error>(())).await, Ok(()), "case {case}");
    }
    assert_eq!(field(Wrapped(key("1"))).await.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn a_constant_does_not_separate_tenants() {
    const PREFIX: &str = "invoice";

    #[idempotent(name = "literal", key = (concat!("invoice", "s"), 2, key))]
    async fn literal(key: ClientKey) -> Result<u32, Error> {
        Ok(run())
    }

    #[idempotent(name = "constant", key = (PREFIX, (request.0, "v2")), skip_all)]
    async fn constant(request: Wrapped) -> Result<u32, Error> {
        Ok(run())
    }

    #[idempotent(name = "prefixed", key = (tenant, PREFIX, key), unscoped)]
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
    assert_eq!(Key::of(&("acme", key(" "))), Err(InvalidKey::Blank));
}

#[tokio::test]
async fn an_invalid_header_does_not_reach_the_handler_and_a_missing_one_is_named() {
    #[idempotent(name = "text", key = ("order", key))]
    async fn text(key: Option<String>) -> Result<u32, Error> {
        Ok(run())
    }

    idem::test_engine!();
    let handler = async |KeyHeader(key): KeyHeader| text(key.shared()).await.map(drop).map_err(Problem::from);
    let app = Router::new().fallback(handler);
    for header in ["a,b", "", &"a".repeat(256)] {
        call(&app, Request::post("/").header("idempotency-key", header), "").await.assert_problem(400, "invalid_key");
    }
    for error in [text(None).await, scoped("acme", &missing()).await, scoped("acme", &key(" ")).await] {
        let error = error.unwrap_err();
        assert!(Problem::from(error).detail().starts_with("Send the Idempotency-Key header"));
    }
    assert!(Problem::from(scoped(" ", &key("1")).await.unwrap_err()).detail().starts_with("Authenticate"));
    assert_eq!(RUNS.get(), 0);
}

#[idempotent(name = "charge", key = order, at_most_once)]
async fn charge(order: u32) -> Result<u32, Error> {
    Ok(run())
}

#[tokio::test]
async fn the_scope_of_a_clients_key_is_not_required_of_nested_calls() {
    #[idempotent(name = "checkout", scope = tenant, key = key)]
    async fn checkout(tenant: &str, key: ClientKey) -> Result<u32, Error> {
        charge(1).await
    }

    idem::test_engine!();
    let engine = Engine::current();
    assert_eq!(checkout("acme", key("1")).await, Ok(1));
    let in_scope = engine.operation("outer").scope("acme").key("1").run(async |_| checkout("acme", key("2")).await);
    assert_eq!(in_scope.await.unwrap_err().operation(), "charge");

    let layer = IdempotencyLayer::new(&engine, |_| Some("acme")).name("orders");
    let app = Router::new().fallback(async || charge(2).await.map(drop).map_err(Problem::from)).layer(layer);
    call(&app, Request::post("/").header("idempotency-key", "1"), "").await;
    assert_eq!(RUNS.get(), 2);
}

#[tokio::test]
async fn a_layers_retention_is_required_of_a_payment_with_and_without_a_header() {
    idem::test_engine!();
    let engine = Engine::current();
    let policy = idem::Policy::inherit().retention(std::time::Duration::from_hours(30 * 24));
    let layer = IdempotencyLayer::new(&engine, |_| Some("acme")).name("orders").policy(policy);
    let app = Router::new().fallback(async || charge(1).await.map(drop).map_err(Problem::from)).layer(layer);
    for request in [Request::post("/").header("idempotency-key", "1"), Request::post("/")] {
        call(&app, request, "").await.assert_problem(500, "config");
    }
    assert_eq!(RUNS.get(), 0);
}

#[tokio::test]
async fn a_layer_is_not_refused_inside_a_function() {
    idem::test_engine!();
    let engine = Engine::current();
    let layer = IdempotencyLayer::shared(&engine).name("orders");
    let app = Router::new().fallback(async || run().to_string()).layer(layer);
    let outer = engine.operation("outer").scope("acme").key("1").run(async |_| {
        for _ in 0..2 {
            call(&app, Request::post("/").header("idempotency-key", "1".repeat(16)), "").await;
        }
        Ok::<_, Error>(RUNS.get())
    });
    assert_eq!(outer.await, Ok(1));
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
