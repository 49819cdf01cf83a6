//! Records and round trips across routers and ways of mounting them.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use axum::Router;
use axum::extract::OriginalUri;
use idem::Policy;
use idem::http::IdempotencyLayer;
use test_support::{Command, Monitor, RedisServer};
use tower::{Layer as _, ServiceExt as _};

use crate::direct::{KEY, call, post, shared};
use crate::support::{engine, redis};

const PATHS: [&str; 3] = ["/charges", "/charges/7/capture", "/charges/7/files/a/b"];

#[derive(Clone)]
struct FullUri(http::Uri);

fn routed(layer: &IdempotencyLayer) -> IdempotencyLayer {
    layer
        .clone()
        .route(|r| r.extensions.get().map(|FullUri(uri)| uri).or(r.extensions.get().map(|OriginalUri(uri)| uri)))
}

/// Builds versions of one service, which respond with the number of the run.
#[derive(Default)]
struct Versions(Arc<AtomicUsize>);

impl Versions {
    fn handler(&self) -> impl Fn() -> Ready<String> + Clone + use<> {
        let runs = Arc::clone(&self.0);
        move || ready((runs.fetch_add(1, SeqCst) + 1).to_string())
    }

    /// A router that strips the first segment of the path, and that idem does not know.
    fn other(&self, layer: &IdempotencyLayer) -> Router {
        let routes = layer.layer(self.routes());
        Router::new().fallback(|mut request: axum::extract::Request| {
            let full = request.uri().clone();
            let rest = full.path().splitn(3, '/').nth(2).unwrap_or_default();
            *request.uri_mut() = format!("/{rest}").parse().expect("a path");
            request.extensions_mut().clear();
            request.extensions_mut().insert(FullUri(full));
            routes.oneshot(request)
        })
    }

    fn routes(&self) -> Router {
        let handler = || axum::routing::post(self.handler());
        Router::new().route("/", handler()).route("/{id}/capture", handler()).route("/{id}/files/{*path}", handler())
    }

    fn axum(&self, layer: IdempotencyLayer) -> Router {
        let routes = self.routes().route_layer(layer);
        Router::new().nest("/charges", routes.clone()).nest("/refunds", routes)
    }

    fn mountings(&self, layer: &IdempotencyLayer) -> [Router; 6] {
        let nested = Router::new().nest("/charges", self.routes());
        [
            self.axum(layer.clone()),
            Router::new().nest_service("/charges", self.routes().layer(layer.clone())),
            nested.clone().layer(layer.clone()),
            nested.clone().route_layer(layer.clone()),
            Router::new().nest_service("/charges", layer.layer(self.routes())),
            Router::new().fallback_service(layer.layer(nested)),
        ]
    }
}

async fn assert_runs_once(path: &str, versions: [&Router; 2]) {
    for version in versions.repeat(2) {
        assert_eq!(call(version, post(path), "").await.text(), "1", "{path}");
    }
}

#[tokio::test]
async fn nested_routes_of_another_router_share_no_response() {
    let versions = Versions::default();
    let layer = shared();
    let old = versions.other(&routed(&layer));
    let new = versions.axum(layer);
    for app in [&old, &old, &new] {
        assert_eq!(call(app, post("/charges"), "").await.text(), "1");
        call(app, post("/refunds"), "").await.assert_problem(422, "mismatch");
    }
}

#[tokio::test]
async fn records_written_without_the_prefix_replay_once_the_layer_has_route() {
    for path in PATHS {
        let (versions, layer) = (Versions::default(), shared());
        for later in [versions.other(&routed(&layer)), versions.axum(routed(&layer))] {
            assert_runs_once(path, [&versions.other(&layer), &later]).await;
        }
    }
}

#[tokio::test]
async fn a_move_from_another_router_to_axum_can_be_rolled_out_and_back() {
    for path in PATHS {
        for (from, to) in [(0, 1), (1, 0)] {
            let (versions, layer) = (Versions::default(), shared());
            let steps = [versions.other(&routed(&layer)), versions.axum(layer)];
            assert_runs_once(path, [&steps[from], &steps[to]]).await;
        }
    }
}

#[tokio::test]
async fn a_layer_finds_the_records_of_every_mounting() {
    for path in PATHS {
        for (from, to) in (0..6).flat_map(|from| (0..6).map(move |to| (from, to))) {
            let mountings = Versions::default().mountings(&shared());
            assert_runs_once(path, [&mountings[from], &mountings[to]]).await;
        }
    }
}

#[tokio::test]
async fn an_any_route_and_the_fallback_can_have_layers_of_their_own() {
    use axum::handler::Handler as _;
    use axum::routing::{self, any, patch};

    let (versions, layer) = (Versions::default(), shared());
    let named = |name| layer.clone().name(name);
    let orders = any(versions.handler())
        .merge(routing::post(versions.handler()).route_layer(named("POST/orders")))
        .merge(patch(versions.handler()).route_layer(named("PATCH/orders")));
    let app = Router::new().route("/orders", orders).fallback(versions.handler().layer(named("http")));
    for (method, path, expected) in [
        ("POST", "/orders", ["1", "1"]),
        ("PATCH", "/orders", ["2", "2"]),
        ("POST", "/other", ["3", "3"]),
        ("GET", "/orders", ["4", "5"]),
    ] {
        for run in expected {
            assert_eq!(call(&app, post(path).method(method), "").await.text(), run, "{method} {path}");
        }
    }
}

/// Checks that `send` takes two commands for a new key, and one for its duplicate.
async fn assert_round_trips(server: &RedisServer, case: usize, send: impl AsyncFn(String) -> u16) {
    assert_eq!(send(format!("loads the scripts {case}")).await, 200);
    let completion = server.completion_command();
    let monitor = Monitor::start(server).expect("a monitor");
    for expected in [&["SET", completion][..], &["SET", completion, "SET"]] {
        assert_eq!(send(format!("{KEY}-{case}")).await, 200);
        let commands: Vec<_> = monitor.client_commands().expect("the commands").iter().map(Command::name).collect();
        assert_eq!(commands, expected, "case {case}");
    }
}

#[tokio::test]
async fn a_first_request_takes_two_round_trips_however_the_layer_is_mounted() {
    let server = redis();
    let layer = IdempotencyLayer::shared(&engine(&server, Policy::new())).name("api");
    for (case, app) in Versions::default().mountings(&layer).into_iter().enumerate() {
        let request = |key| http::Request::post("/charges/7/capture").header("idempotency-key", key);
        assert_round_trips(&server, case, async |key| call(&app, request(key), "").await.status).await;
    }
}

#[test]
fn actix_web_takes_two_round_trips_and_finds_its_records_after_it_gains_a_route() {
    use actix_web::middleware::Condition;
    use actix_web::test::{TestRequest, call_service, init_service};
    use actix_web::{App, web};

    let (server, versions) = (redis(), Versions::default());
    actix_web::rt::System::new().block_on(async {
        let layer = IdempotencyLayer::shared(&engine(&server, Policy::new())).name("api").for_actix();
        // The layer is on the app, a scope or a resource.
        let send = async |level: usize, has_other_route: bool, key: String| {
            let at = |here| Condition::new(level == here, layer.clone());
            let mut orders = web::scope("/orders");
            if has_other_route {
                orders = orders.route("/{id}", web::get().to(async || "an order"));
            }
            let orders = orders.service(web::resource("/import").wrap(at(2)).route(web::post().to(versions.handler())));
            let app = init_service(App::new().service(orders.wrap(at(1))).wrap(at(0))).await;
            let request = TestRequest::post().uri("/orders/import").insert_header(("idempotency-key", key));
            call_service(&app, request.to_request()).await.status().as_u16()
        };
        for level in 0..3 {
            assert_round_trips(&server, level, async |key| send(level, false, key).await).await;
            assert_eq!(send(0, true, format!("{KEY}-{level}")).await, 200);
        }
    });
    assert_eq!(versions.0.load(SeqCst), 6);
}

#[tokio::test]
async fn a_nested_route_does_not_replay_another_route_with_the_same_name() {
    let layer = shared().name("api");
    let router = |text: &'static str| Router::new().route("/", axum::routing::post(text)).layer(layer.clone());
    let app = router("charge").nest("/refunds", router("refund"));
    assert_eq!(call(&app, post("/"), "").await.text(), "charge");
    call(&app, post("/refunds"), "").await.assert_problem(422, "mismatch");
}
