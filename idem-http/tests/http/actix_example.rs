//! The example for actix-web.

#[path = "../../examples/actix_service.rs"]
#[expect(dead_code, reason = "the tests replace `main`")]
mod actix_service;
#[expect(unreachable_pub, reason = "shared with the tests of the examples")]
#[path = "../../../tests/examples/support/service.rs"]
mod service;

use std::time::Duration;

use actix_web::dev::Payload;
use actix_web::test::{TestRequest, call_service, init_service, read_body, try_call_service};
use futures_util::{StreamExt as _, stream};
use idem::Engine;
use tokio::time::{pause, timeout};

#[test]
fn the_actix_example_replays_and_reports_problems() {
    actix_web::rt::System::new().block_on(async {
        let engine = Engine::in_memory();
        let app = init_service(actix_web::App::new().configure(|config| actix_service::routes(config, &engine))).await;
        for path in ["/invoices", "/reminders"] {
            let send = async |account: &str, key: &str, cents: u64| {
                let request = TestRequest::post().uri(path).insert_header(("idempotency-key", key)).set_json(cents);
                let request = request.insert_header(("authorization", format!("Bearer token-of-{account}")));
                call_service(&app, request.to_request()).await
            };
            let receipt = read_body(send("acme", "k", 5).await).await;
            let replay = send("acme", "\"k\"", 5).await;
            assert!(replay.status() == 201 && replay.headers().contains_key("idempotent-replayed"));
            assert_eq!(read_body(replay).await, receipt);
            assert_ne!(read_body(send("globex", "k", 5).await).await, receipt);
            for (key, status) in [("k", 422), ("a,b", 400)] {
                let response = send("acme", key, 6).await;
                assert_eq!(response.status(), status);
                assert_eq!(response.headers().get("content-type").expect("a type"), "application/problem+json");
            }
        }
    });
}

#[tokio::test]
async fn the_actix_example_finishes_its_requests_on_sigterm() {
    service::check_deploys("actix_service", ["/invoices", "/reminders"], "4200").await;
}

#[test]
fn the_actix_example_checks_its_store_at_startup() {
    service::check_startup("actix_service");
}

#[test]
fn the_actix_example_ends_stalled_uploads_and_hung_calls() {
    actix_web::rt::System::new().block_on(async {
        pause();
        let engine = Engine::in_memory();
        let app = init_service(actix_web::App::new().configure(|config| actix_service::routes(config, &engine))).await;
        for path in ["/invoices", "/reminders"] {
            let hanging = || {
                let request = TestRequest::post().uri(path).insert_header(("idempotency-key", "k"));
                let request = request.insert_header(("authorization", "Bearer token-of-acme"));
                request.set_json(actix_service::HANGING_CENTS).to_request()
            };
            let (stalled, _) = hanging().replace_payload(Payload::Stream { payload: stream::pending().boxed_local() });
            let result = timeout(Duration::from_secs(20), try_call_service(&app, stalled)).await.expect("a response");
            assert_eq!(result.expect_err("a timeout").error_response().status(), 504);
            assert_eq!(call_service(&app, hanging()).await.status(), 504);
        }
        assert_eq!(engine.shutdown(Duration::from_secs(1)).await, 0);
    });
}
