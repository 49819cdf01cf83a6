//! Orders as annotated functions that an HTTP handler calls.

use axum::http::{Request, Response};
use idem::{Engine, with_engine};
use tower::{Layer, ServiceExt, service_fn};

use crate::orders::{Failure, pay, retry};
use crate::release;

/// Calls a function behind a layer on `engine`, while another engine is current. The request has no key, so only the
/// function's record prevents a repeat.
pub(crate) async fn behind_layer(engine: &Engine, order: u32, fails: bool) -> Result<(), Failure> {
    let layer = release::use_own_engine(release::layer(engine, "acme", "http"));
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
