//! The engine of an annotated function that a handler calls, if the layer's is not the current one.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use futures_util::stream::once;
use http::Request;
use idem::http::IdempotencyLayer;
use idem::{Engine, ErrorKind, idempotent, with_engine};
use tokio::time::{sleep, timeout};

use crate::direct::{KEY, call, post, start};
use crate::support::LONG;

const SECOND: Duration = Duration::from_secs(1);

type Choose = fn(IdempotencyLayer) -> IdempotencyLayer;

/// Each choice, and what `locate` returns with it if the layer has another engine than the current one.
const CHOICES: [(Choose, &str); 4] = [
    (|layer| layer, "config"),
    (IdempotencyLayer::keep_current_engine, "current"),
    (IdempotencyLayer::override_current_engine, "layer"),
    (|layer| layer.override_current_engine().keep_current_engine(), "current"),
];

#[idempotent(name = "label", key = 1 + number, skip(text), detach)]
async fn label(number: u8, text: &'static str) -> Result<String, idem::Error> {
    Ok(text.to_owned())
}

/// Returns an engine on which `locate` returns `text`.
async fn labelled(text: &'static str) -> Engine {
    let engine = Engine::in_memory();
    with_engine(engine.clone(), label(0, text)).await.expect("a label");
    engine
}

/// Returns the label of the engine that a function uses, or the kind of its error.
async fn locate() -> String {
    label(0, "unlabelled").await.unwrap_or_else(|error| error.kind().as_str().to_owned())
}

fn layer(engine: &Engine) -> IdempotencyLayer {
    IdempotencyLayer::shared(engine).name("api")
}

/// Returns the responses to a request without a key and to one with a key, through `layers` from the inside out.
async fn located(layers: impl IntoIterator<Item = IdempotencyLayer>) -> [String; 2] {
    static KEYS: AtomicU32 = AtomicU32::new(0);
    let app = layers.into_iter().fold(Router::new().fallback(locate), Router::layer);
    let keyed = Request::post("/").header("idempotency-key", format!("{KEY}-{}", KEYS.fetch_add(1, SeqCst)));
    [call(&app, Request::post("/"), "").await.text().to_owned(), call(&app, keyed, "").await.text().to_owned()]
}

#[tokio::test]
async fn a_function_fails_until_the_layer_chooses_an_engine() {
    let (current, own) = (labelled("current").await, labelled("layer").await);
    for (choose, expected) in CHOICES {
        assert_eq!(with_engine(current.clone(), located([choose(layer(&own))])).await, [expected; 2]);
    }
    idem::test_engine!();
    label(0, "current").await.unwrap();
    for (choose, expected) in CHOICES {
        assert_eq!(located([choose(layer(&own))]).await, [expected; 2]);
    }
}

#[test]
fn a_function_fails_until_the_middleware_of_actix_web_chooses_an_engine() {
    use actix_web::test::{TestRequest, call_and_read_body, init_service};
    use actix_web::{App, web};

    actix_web::rt::System::new().block_on(async {
        idem::test_engine!();
        label(0, "current").await.unwrap();
        for (choose, expected) in CHOICES {
            let middleware = choose(layer(&labelled("layer").await)).for_actix();
            let app = init_service(App::new().wrap(middleware).default_service(web::to(locate))).await;
            let request = TestRequest::post().insert_header(("idempotency-key", KEY));
            assert_eq!(call_and_read_body(&app, request.to_request()).await, expected);
        }
    });
}

#[tokio::test]
async fn the_error_names_both_choices_and_the_body_does_not_run() {
    static RUNS: AtomicU32 = AtomicU32::new(0);

    #[idempotent(name = "mail", key = user)]
    async fn mail(user: u32) -> Result<u32, idem::Error> {
        Ok(RUNS.fetch_add(1, SeqCst))
    }

    idem::test_engine!();
    let handler = async || {
        let error = mail(7).await.unwrap_err();
        assert_eq!((error.kind(), Engine::try_current().is_none()), (ErrorKind::Config, true));
        error.to_string()
    };
    let answer = call(&Router::new().fallback(handler).layer(layer(&Engine::in_memory())), post("/"), "").await;
    for choice in ["`keep_current_engine()`", "`override_current_engine()`"] {
        assert!(answer.text().contains(choice), "{answer:?}");
    }
    assert_eq!(RUNS.load(SeqCst), 0);
}

#[tokio::test]
async fn one_engine_or_a_named_one_needs_no_choice() {
    #[idempotent(name = "label", key = 1 + number, engine = engine, skip(engine))]
    async fn label_on(engine: Engine, number: u8) -> Result<String, idem::Error> {
        Ok("named".to_owned())
    }

    let own = labelled("layer").await;
    assert_eq!(located([layer(&own)]).await, ["layer"; 2]);
    assert_eq!(with_engine(own.clone(), located([layer(&own)])).await, ["layer"; 2]);

    idem::test_engine!();
    let handler = async || label_on(Engine::in_memory(), 0).await.expect("a result");
    assert_eq!(call(&Router::new().fallback(handler).layer(layer(&own)), post("/"), "").await.text(), "named");
}

#[tokio::test]
async fn an_inner_layer_needs_a_choice_only_against_an_engine_that_no_layer_has_lent() {
    let (current, outer, inner) = (labelled("current").await, labelled("outer").await, labelled("inner").await);
    assert_eq!(located([layer(&inner), layer(&outer)]).await, ["inner"; 2]);
    let plain = layer(&outer);
    for (layers, expected) in [
        ([layer(&inner), layer(&outer)], "config"),
        ([layer(&inner), layer(&current)], "config"),
        ([layer(&current), layer(&outer)], "current"),
        ([layer(&inner), layer(&outer).override_current_engine()], "inner"),
        ([layer(&inner).override_current_engine(), layer(&current)], "inner"),
        ([layer(&inner).keep_current_engine(), layer(&outer)], "current"),
        ([plain.clone().keep_current_engine(), plain.clone()], "current"),
        ([plain.clone().override_current_engine(), plain], "outer"),
    ] {
        assert_eq!(with_engine(current.clone(), located(layers)).await, [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_choice_reaches_a_streaming_body() {
    for (choose, expected) in CHOICES {
        // The layer reads the first body itself, and leaves the second to the server.
        for content_type in ["text/plain", "text/event-stream"] {
            let handler = async move || {
                let late = once(async {
                    sleep(SECOND).await;
                    Ok::<_, idem::Error>(locate().await)
                });
                ([("content-type", content_type)], Body::from_stream(late))
            };
            let app = Router::new().fallback(handler).layer(choose(layer(&labelled("layer").await)));
            let response = with_engine(labelled("current").await, start(&app, post("/"), "")).await;
            assert_eq!(axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap(), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_choice_reaches_a_handler_that_starts_after_a_disconnect() {
    use idem::{OnConflict, Policy};

    for (choose, expected) in CHOICES {
        let waiting = Policy::inherit().on_conflict(OnConflict::Wait(LONG));
        let layer = choose(layer(&labelled("layer").await)).policy(waiting);
        let failing = async || {
            sleep(5 * SECOND).await;
            http::StatusCode::BAD_GATEWAY
        };
        let failing = Router::new().fallback(failing).layer(layer.clone());
        let app = Router::new().fallback(locate).layer(layer);
        // The second request is still waiting for the first when its client leaves.
        tokio::join!(call(&failing, post("/"), ""), async {
            sleep(SECOND).await;
            let request = with_engine(labelled("current").await, call(&app, post("/"), ""));
            timeout(SECOND, request).await.expect_err("the client gives up");
        });
        sleep(LONG).await;
        let replay = call(&app, post("/"), "").await;
        assert_eq!((replay.text(), replay.is_replay()), (expected, true));
    }
}
