//! Extractors, responses and adapters for axum.

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::response::{IntoResponse, IntoResponseParts, Response, ResponseParts};
use http::request::Parts;
use http::{HeaderValue, Request};
use tower::util::MapRequestLayer;
use tower_layer::Stack;

use crate::key::{ClientKey, parse_key};
use crate::layer::IdempotencyLayer;
use crate::naming::HasName;
use crate::problem::Problem;
use crate::replay::REPLAYED;

type IntoAxum = fn(Request<crate::Body>) -> Request<Body>;

impl<N> IdempotencyLayer<N> {
    /// Forwards requests with axum's body type instead of [`Body`](crate::Body).
    ///
    /// Call this last if `axum::middleware::from_fn`, which accepts no other type, follows this layer in one
    /// `ServiceBuilder`. Separate calls to `Router::layer` don't need it.
    #[must_use]
    pub fn for_axum(self) -> Stack<MapRequestLayer<IntoAxum>, Self>
    where
        N: HasName,
    {
        Stack::new(MapRequestLayer::new(|request| request.map(Body::new)), self)
    }
}

/// Extracts the `Idempotency-Key`, for handlers that call an annotated function instead of using the layer.
///
/// An invalid header is rejected with status 400. A request without the header reaches the handler. Pass the
/// [`ClientKey`] on unchanged to a function that has a scope, which fails with `InvalidKey` if the key is missing.
///
/// ```
/// use axum::{Extension, Json, Router, routing::post};
/// use idem::http::{ClientKey, KeyHeader, Problem, Replayed};
/// use idem::{Error, Outcome, idempotent};
///
/// #[derive(Clone)]
/// struct Account(u64); // inserted by authentication middleware
///
/// #[idempotent(name = "reports.build", scope = account, key = key, detach)]
/// async fn build(account: u64, key: ClientKey, year: u16) -> Result<Outcome<String>, Error> {
///     Ok(format!("report for {year}").into())
/// }
///
/// async fn post_report(
///     Extension(Account(account)): Extension<Account>,
///     KeyHeader(key): KeyHeader,
///     Json(year): Json<u16>,
/// ) -> Result<(Replayed, String), Problem> {
///     let report = build(account, key, year).await?;
///     Ok((Replayed(report.is_replayed()), report.into_inner()))
/// }
///
/// let app: Router = Router::new().route("/reports", post(post_report));
/// ```
#[derive(Debug, Clone)]
pub struct KeyHeader(pub ClientKey);

impl<S: Sync> FromRequestParts<S> for KeyHeader {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        parse_key(parts.headers.get_all("idempotency-key")).map(Self)
    }
}

/// Adds `Idempotent-Replayed: true` to a response if the value is `true`. See [`KeyHeader`] for an example.
#[derive(Debug, Clone, Copy)]
pub struct Replayed(pub bool);

impl IntoResponseParts for Replayed {
    type Error = !;

    fn into_response_parts(self, mut response: ResponseParts) -> Result<ResponseParts, !> {
        if self.0 {
            response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
        }
        Ok(response)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        self.response().map(Body::from)
    }
}
