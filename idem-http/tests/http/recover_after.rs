//! The responses of a handler whose function waits for its lookup.

use std::time::Duration;

use axum::Router;
use http::StatusCode;
use idem::http::Problem;
use idem::{Engine, idempotent};
use tokio::time::sleep;

use crate::direct::{call, post, shared};

#[derive(Debug, thiserror::Error)]
enum PayError {
    #[error("timeout")]
    Timeout,
    #[error(transparent)]
    Idem(#[from] idem::Error),
}

/// Always times out, although the provider pays.
#[idempotent(
    name = "recover_after.pay", key = order, skip(engine), engine = engine,
    at_most_once, recover = look_up(), recover_after = "5m",
)]
async fn pay(engine: &Engine, order: u32) -> Result<String, PayError> {
    Err(PayError::Timeout)
}

async fn look_up() -> Result<Option<String>, PayError> {
    sleep(Duration::from_millis(20)).await;
    Ok(Some("paid".to_owned()))
}

#[tokio::test(start_paused = true)]
async fn a_client_that_honors_retry_after_gets_the_recovered_result() {
    for has_layer in [false, true] {
        let engine = Engine::in_memory();
        let mut app = Router::new().fallback(async move || match pay(&engine, 1).await {
            Ok(receipt) => Ok((StatusCode::OK, receipt)),
            Err(PayError::Timeout) => Ok((StatusCode::BAD_GATEWAY, String::new())),
            Err(PayError::Idem(error)) => Err(Problem::from(error)),
        });
        if has_layer {
            app = app.layer(shared());
        }
        assert_eq!(call(&app, post("/"), "").await.status, 502);
        let early = call(&app, post("/"), "").await;
        early.assert_problem(409, "conflict");
        assert_eq!(early.headers["retry-after"], "331");
        sleep(Duration::from_secs(331)).await;
        assert_eq!(call(&app, post("/"), "").await.text(), "paid");
    }
}

#[tokio::test(start_paused = true)]
async fn a_grpc_client_is_told_when_to_retry() {
    let engine = Engine::in_memory();
    pay(&engine, 1).await.unwrap_err();
    let Err(PayError::Idem(error)) = pay(&engine, 1).await else { panic!("the call did not wait") };
    let status = tonic::Status::from(Problem::from(error));
    assert_eq!(status.code(), tonic::Code::Aborted);
    assert_eq!(status.metadata().get("grpc-retry-pushback-ms").unwrap(), "330002");
}
