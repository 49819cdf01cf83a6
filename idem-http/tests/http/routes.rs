//! Default operation names across versions of axum and ways of mounting a router.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use axum::Router;
use axum07::extract::{MatchedPath, OriginalUri};
use futures_util::future::join_all;
use idem::http::IdempotencyLayer;
use idem::{OnConflict, Policy};
use tower::{Layer as _, ServiceExt as _};

use crate::direct::{call, post, shared};
use crate::support::{LONG, on_both};

const PATHS: [&str; 3] = ["/charges", "/charges/7/capture", "/charges/7/files/a/b"];

fn routed(layer: &IdempotencyLayer) -> IdempotencyLayer {
    layer
        .clone()
        .route(|r| (r.extensions.get().map(MatchedPath::as_str), r.extensions.get().map(|OriginalUri(uri)| uri)))
}

/// Builds versions of one service, which respond with the number of the run.
#[derive(Default)]
struct Versions(Arc<AtomicUsize>);

impl Versions {
    fn handler(&self) -> impl Fn() -> Ready<String> + Clone + use<> {
        let runs = Arc::clone(&self.0);
        move || ready((runs.fetch_add(1, SeqCst) + 1).to_string())
    }

    fn axum07(&self, layer: IdempotencyLayer) -> Router {
        let handler = || axum07::routing::post(self.handler());
        let routes = axum07::Router::new().route("/", handler()).route("/:id/capture", handler());
        let routes = routes.route("/:id/files/*path", handler()).route_layer(layer);
        let app = axum07::Router::new().nest("/charges", routes.clone()).nest("/refunds", routes);
        Router::new().fallback(|mut request: axum::extract::Request| {
            // Remove what axum 0.8 has added.
            request.extensions_mut().clear();
            app.oneshot(request)
        })
    }

    fn routes(&self) -> Router {
        let handler = || axum::routing::post(self.handler());
        Router::new().route("/", handler()).route("/{id}/capture", handler()).route("/{id}/files/{*path}", handler())
    }

    fn axum08(&self, layer: IdempotencyLayer) -> Router {
        let routes = self.routes().route_layer(layer);
        Router::new().nest("/charges", routes.clone()).nest("/refunds", routes)
    }
}

async fn assert_runs_once(path: &str, versions: [&Router; 2]) {
    for version in versions.repeat(2) {
        assert_eq!(call(version, post(path), "").await.text(), "1", "{path}");
    }
}

#[tokio::test]
async fn nested_routers_of_axum_07_share_no_response() {
    let versions = Versions::default();
    let layer = shared();
    let old = versions.axum07(routed(&layer));
    let new = versions.axum08(layer);
    for app in [&old, &old, &new] {
        for (path, run) in [("/charges", "1"), ("/refunds", "2")] {
            assert_eq!(call(app, post(path), "").await.text(), run);
            call(app, post(path), "other").await.assert_problem(422, "mismatch");
        }
    }
}

#[tokio::test]
async fn records_written_without_a_route_replay_after_upgrading_axum() {
    for path in PATHS {
        let unnamed = shared();
        let named = shared().name("api");
        for (old, new) in [(unnamed.clone(), unnamed), (named.clone(), routed(&named))] {
            let versions = Versions::default();
            assert_runs_once(path, [&versions.axum07(old), &versions.axum08(new)]).await;
        }
    }
}

#[tokio::test]
async fn each_step_from_axum_07_to_08_can_be_rolled_out_and_back() {
    for path in PATHS {
        for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 3), (3, 2)] {
            let versions = Versions::default();
            let layer = shared();
            let steps = [
                versions.axum07(layer.clone()),
                versions.axum07(routed(&layer).overlap()),
                versions.axum07(routed(&layer)),
                versions.axum08(layer),
            ];
            assert_runs_once(path, [&steps[from], &steps[to]]).await;
        }
    }
}

/// With axum 0.8, `overlap` places records as a build without the `axum` feature does.
#[tokio::test]
async fn concurrent_duplicates_run_once_whichever_name_gets_new_keys() {
    on_both(async |engine| {
        let layer = IdempotencyLayer::shared(&engine).policy(Policy::new().on_conflict(OnConflict::Wait(LONG)));
        let versions = Versions::default();
        let apps = [versions.axum08(layer.clone().overlap()), versions.axum08(layer)];
        for order in 1..=10 {
            let request = || http::Request::post("/charges").header("idempotency-key", format!("{order:016}"));
            for answer in join_all((order..order + 3).map(|at| call(&apps[at % 2], request(), ""))).await {
                assert_eq!(answer.text(), order.to_string());
            }
        }
    })
    .await;
}

#[tokio::test]
async fn a_layer_that_sees_a_route_finds_the_records_of_every_mounting() {
    for path in PATHS {
        for (from, to) in (0..6).flat_map(|from| (0..4).map(move |to| (from, to))) {
            let versions = Versions::default();
            let layer = shared();
            let nested = Router::new().nest("/charges", versions.routes());
            let mountings = [
                versions.axum08(layer.clone()),
                Router::new().nest_service("/charges", versions.routes().layer(layer.clone())),
                nested.clone().layer(layer.clone()),
                nested.clone().route_layer(layer.clone()),
                Router::new().nest_service("/charges", layer.layer(versions.routes())),
                Router::new().fallback_service(layer.layer(nested)),
            ];
            assert_runs_once(path, [&mountings[from], &mountings[to]]).await;
        }
    }
}

#[tokio::test]
async fn a_nested_route_does_not_replay_another_route_with_the_same_name() {
    let layer = shared().name("api");
    let router = |text: &'static str| Router::new().route("/", axum::routing::post(text)).layer(layer.clone());
    let app = router("charge").nest("/refunds", router("refund"));
    assert_eq!(call(&app, post("/"), "").await.text(), "charge");
    call(&app, post("/refunds"), "").await.assert_problem(422, "mismatch");
}
