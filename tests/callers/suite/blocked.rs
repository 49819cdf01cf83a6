//! A blocked key has no expiry in sight, and gets its retention back once it is resolved.

use std::future::pending;
use std::time::Duration;

use idem::admin::{InspectReply, Inspection, ResolveReply};
use idem::{Engine, Error, ErrorKind, Identity, Policy};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::shop::AMPLE;
use crate::stores::Backend;

const DAY: Duration = Duration::from_hours(24);
const POLICY: Policy = Policy::new().at_most_once().lease(Duration::from_secs(3)).retention(DAY.saturating_mul(30));

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn engine(backend: &Backend) -> Engine {
    backend.open().policy(POLICY).store_timeout(AMPLE).build().expect("an engine")
}

async fn inspect(engine: &Engine, identity: &Identity) -> Inspection {
    match engine.inspect(identity).await {
        Ok(InspectReply::Known(known)) => known,
        other => panic!("{other:?}"),
    }
}

fn days_left(record: &Inspection) -> u64 {
    (record.expires_in.expect("a TTL") + DAY / 2).as_secs() / DAY.as_secs()
}

/// Waits until `operation` has two unresolved records. Checks their TTL, and that of their resolutions.
async fn assert_blocked_until_resolved(backend: &Backend, operation: &'static str) {
    // The operator's engine has the default retention.
    let operator = backend.open().store_timeout(AMPLE).build().expect("an engine");
    let both = async {
        loop {
            match operator.unresolved(operation, Duration::ZERO).await.expect("a listing") {
                unresolved if unresolved.len() == 2 => return unresolved,
                _ => sleep(Duration::from_millis(100)).await,
            }
        }
    };
    for (identity, record) in timeout(AMPLE, both).await.expect("a crash and an unknown outcome") {
        assert!(record.lasts_until_resolved() && days_left(&record) > 49 * 365, "{record:?}");
        assert_eq!(operator.resolve(&identity, record.fence).completed(&7).await, Ok(ResolveReply::Resolved));
        let resolved = inspect(&operator, &identity).await;
        assert_eq!((resolved.lasts_until_resolved(), days_left(&resolved)), (false, 30));
    }
}

pub(crate) async fn a_function_stays_blocked_after_a_crash_and_an_error(backend: &Backend) {
    let engine = engine(backend);
    let call = |key| engine.operation("charge").key(key);
    call("error").run(async |_| Err::<u32, Failure>("a timeout".into())).await.expect_err("the body fails");
    let has_started = Notify::new();
    let crash = call("crash").run(async |_| {
        has_started.notify_one();
        pending::<Result<u32, Error>>().await
    });
    tokio::select! {
        result = crash => panic!("{result:?}"),
        () = has_started.notified() => {}
    }
    let retry = call("error").run(async |_| Ok::<_, Error>(1)).await;
    assert_eq!(retry.map_err(|error| error.kind()), Err(ErrorKind::UnknownOutcome));

    assert_blocked_until_resolved(backend, "charge").await;
    for key in ["error", "crash"] {
        assert_eq!(call(key).run(async |_| Ok::<_, Error>(1)).await, Ok(7));
    }
}

#[cfg(feature = "all-stores")]
pub(crate) async fn a_route_stays_blocked_after_a_crash_and_an_error(backend: &Backend) {
    use axum::http::{Request, StatusCode};
    use axum::routing::post;
    use tower::ServiceExt as _;

    async fn crash() -> StatusCode {
        panic!("the handler crashes")
    }
    let routes = axum::Router::new().route("/error", post(StatusCode::BAD_GATEWAY)).route("/crash", post(crash));
    let app = routes.route_layer(idem::http::IdempotencyLayer::shared(&engine(backend)).name("api"));
    for path in ["/error", "/crash"] {
        let request = Request::post(path).header("idempotency-key", format!("0123456789abcdef{path}"));
        let _ = tokio::spawn(app.clone().oneshot(request.body(String::new()).expect("a request"))).await;
    }
    assert_blocked_until_resolved(backend, "api").await;
}
