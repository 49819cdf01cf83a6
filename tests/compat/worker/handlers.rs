//! Orders as annotated functions that an HTTP handler calls.

use axum::http::{Request, Response};
use idem::http::{ClientKey, IdempotencyLayer, parse_key};
use idem::{Engine, idempotent, with_engine};
use tower::{Layer, ServiceExt, service_fn};

use crate::orders::{Failure, execute, pay, retry};

/// Calls a function behind a layer on `engine`, while another engine is current. The request has no key, so only the
/// function's record prevents a repeat.
pub(crate) async fn behind_layer(engine: &Engine, order: u32, fails: bool) -> Result<(), Failure> {
    let layer = IdempotencyLayer::new(engine, |_| Some("acme")).name("http").override_current_engine();
    let once = async || {
        let handler = service_fn(move |_| async move {
            let receipt = pay(order, fails).await?;
            Ok::<_, Failure>(Response::builder().extension(receipt).body(String::new())?)
        });
        let request = Request::post("/").body(String::new())?;
        let mut response = with_engine(Engine::in_memory(), layer.layer(handler).oneshot(request)).await?;
        Ok(response.extensions_mut().remove().expect("a receipt"))
    };
    retry(order, once).await
}

#[idempotent(name = "client.scoped", scope = "acme", key = key, skip(fails))]
async fn scoped(key: ClientKey, order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "client.paired", key = (tenant, key), skip(fails), unscoped)]
async fn paired(tenant: &str, key: ClientKey, order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "client.compared", key = order, skip(fails))]
async fn compared(key: ClientKey, order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "client.shared", key = key, skip(fails))]
async fn shared(key: Option<String>, order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

/// Passes the key of a request's header to a function, in a way that depends on the order.
pub(crate) async fn with_client_key(order: u32, fails: bool) -> Result<(), Failure> {
    let once = async || {
        let key = parse_key([format!("order:{order} {{1}}")]).expect("a valid key");
        match order % 4 {
            0 => scoped(key, order, fails).await,
            1 => paired("acme", key, order, fails).await,
            2 => compared(key, order, fails).await,
            _ => shared(key.shared(), order, fails).await,
        }
    };
    retry(order, once).await
}
