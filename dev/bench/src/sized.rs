//! The load of the sections `sizes` and `codecs`, on any library. The peer and `counted` share this file.

use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, StatusCode};
use axum::routing::{MethodRouter, post};
use axum::{Json, Router};
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use tower::ServiceExt;

use crate::effect;
use crate::failure::Failure;
use crate::load::{Round, Stop, drive};
use crate::shapes::{Cell, Order, Shape, Stock, Tags, Threads};

/// How a library makes a function and a route idempotent.
pub(crate) trait Library: Clone + Send + Sync + 'static {
    /// Compares `input` with that of earlier calls, and runs [`echo`] once for each `key`.
    fn call<T: Shape>(&self, key: &str, input: &T) -> impl Future<Output = Result<T, Failure>> + Send;

    fn protect(&self, route: MethodRouter) -> MethodRouter;
}

/// The body of every function.
pub(crate) fn echo<T: Shape>(input: &T) -> T {
    effect::count_run();
    input.clone()
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Kind {
    Structs,
    Nested,
    Map,
    Text,
    Bytes,
    File,
    Floats,
    Dates,
    Untagged,
    Set,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Case {
    pub(crate) kind: Kind,
    /// The size of the input and of the result.
    pub(crate) bytes: usize,
    pub(crate) is_http: bool,
}

impl Case {
    /// Runs one round in which each caller cycles through `keys` keys.
    pub(crate) async fn round(
        self,
        library: impl Library,
        callers: usize,
        stop: Stop,
        keys: usize,
    ) -> Result<Round, Failure> {
        let load = Load { library, callers, stop, keys };
        match self.kind {
            Kind::Structs => load.run::<Order>(self).await,
            Kind::Nested => load.run::<Threads>(self).await,
            Kind::Map => load.run::<Stock>(self).await,
            Kind::Text => load.run::<String>(self).await,
            Kind::Bytes if self.is_http => {
                let route = post(async |body: Bytes| echo(&body.to_vec()));
                let body = Vec::<u8>::with_parts(self.bytes.try_into()?);
                load.requests(route, "application/octet-stream", body.into()).await
            }
            Kind::Bytes => load.run::<Vec<u8>>(self).await,
            Kind::File => load.run::<Bytes>(self).await,
            Kind::Floats => load.run::<Vec<f32>>(self).await,
            Kind::Dates => load.run::<Vec<DateTime<Utc>>>(self).await,
            Kind::Untagged => load.run::<Vec<Cell>>(self).await,
            Kind::Set => load.run::<Tags>(self).await,
        }
    }
}

struct Load<L> {
    library: L,
    callers: usize,
    stop: Stop,
    keys: usize,
}

impl<L: Library> Load<L> {
    async fn run<T: Shape>(self, case: Case) -> Result<Round, Failure> {
        let input = T::with_bytes(case.bytes);
        if case.is_http {
            let route = post(async |Json(input): Json<T>| {
                effect::count_run();
                Json(input)
            });
            self.requests(route, "application/json", serde_json::to_vec(&input)?.into()).await
        } else {
            self.calls(Arc::new(input)).await
        }
    }

    async fn calls<T: Shape>(self, input: Arc<T>) -> Result<Round, Failure> {
        let Self { library, callers, stop, keys } = self;
        drive(callers, stop, move |caller, number| {
            let (library, input) = (library.clone(), Arc::clone(&input));
            async move {
                let result = library.call(&effect::key(0, caller, number % keys), &*input).await?;
                if result.parts() == input.parts() { Ok(()) } else { Err("a call returned another result".into()) }
            }
        })
        .await
    }

    async fn requests(self, route: MethodRouter, media_type: &'static str, body: Bytes) -> Result<Round, Failure> {
        let Self { library, callers, stop, keys } = self;
        let router = Router::new().route("/orders", library.protect(route)).with_state(());
        drive(callers, stop, move |caller, number| {
            let (router, body) = (router.clone(), body.clone());
            async move {
                let request = Request::post("/orders").header("content-type", media_type);
                let request = request.header("idempotency-key", effect::key(0, caller, number % keys));
                let length = body.len();
                let (head, body) = router.oneshot(request.body(Body::from(body))?).await?.into_parts();
                let is_echo = head.status == StatusCode::OK && to_bytes(body, usize::MAX).await?.len() == length;
                if is_echo { Ok(()) } else { Err(format!("expected the request's body, got {}", head.status).into()) }
            }
        })
        .await
    }
}
