//! The errors of actix-web middleware inside the layer.

use std::cell::Cell;
use std::future::ready;
use std::rc::Rc;

use actix_web::body::to_bytes;
use actix_web::dev::{Service as _, ServiceResponse};
use actix_web::error::{ErrorBadGateway, ErrorForbidden, ErrorGatewayTimeout, InternalError, PayloadError};
use actix_web::test::{TestRequest, init_service};
use actix_web::{App, Error, HttpResponse};
use idem::http::{IdempotencyLayer, Verdict};
use idem::{OnCrash, Policy};

use crate::direct::{KEY, shared};

/// Sends each body with one key to middleware that fails with `fail(number of this run)`.
fn send(
    layer: IdempotencyLayer,
    fail: fn(u32) -> Error,
    bodies: [&'static str; 2],
) -> Vec<Result<HttpResponse, Error>> {
    let runs = Rc::new(Cell::new(1));
    let failing = App::new().wrap_fn(move |_, _| ready(Err::<ServiceResponse, _>(fail(runs.replace(runs.get() + 1)))));
    actix_web::rt::System::new().block_on(async {
        let app = init_service(failing.wrap(layer.for_actix())).await;
        let mut replies = Vec::new();
        for body in bodies {
            let request = TestRequest::post().insert_header(("idempotency-key", KEY)).set_payload(body);
            replies.push(app.call(request.to_request()).await.map(|response| response.into_parts().1));
        }
        replies
    })
}

/// Returns the status that the client gets for each reply, and its body unless that is a problem.
fn seen(replies: Vec<Result<HttpResponse, Error>>) -> Vec<String> {
    let describe = |reply: Result<HttpResponse, Error>| {
        let response = reply.unwrap_or_else(HttpResponse::from_error);
        let status = response.status().as_u16();
        let body = crate::direct::block_on(to_bytes(response.into_body()));
        let body = body.expect("a body");
        if body.starts_with(b"{") { status.to_string() } else { format!("{status} {}", body.escape_ascii()) }
    };
    replies.into_iter().map(describe).collect()
}

#[test]
fn an_error_gets_the_verdict_of_its_response() {
    let refusing = shared().policy(Policy::inherit().on_crash(OnCrash::Refuse));
    assert_eq!(seen(send(shared(), ErrorForbidden, ["a", "corrected"])), ["403 1", "403 2"]);
    assert_eq!(seen(send(shared(), ErrorBadGateway, ["a", "a"])), ["502 1", "502 2"]);
    assert_eq!(seen(send(shared(), ErrorBadGateway, ["a", "b"])), ["502 1", "422"]);
    assert_eq!(seen(send(shared().verdict(|_| Verdict::Keep), ErrorBadGateway, ["a", "a"])), ["502 1", "502 1"]);
    assert_eq!(seen(send(refusing, ErrorGatewayTimeout, ["a", "a"])), ["504 1", "409"]);
}

#[test]
fn the_response_of_an_error_can_carry_a_verdict() {
    let declined = |run: u32| {
        let mut response = HttpResponse::PaymentRequired().body(run.to_string());
        response.extensions_mut().insert(Verdict::Keep);
        InternalError::from_response("declined", response).into()
    };
    assert_eq!(seen(send(shared(), declined, ["a", "a"])), ["402 1", "402 1"]);
}

#[test]
fn an_error_with_a_response_mapper_keeps_its_response() {
    use actix_web::http::header::{HeaderValue, VARY};

    let forbidden = |run: u32| {
        let response = HttpResponse::Forbidden().body(run.to_string());
        let mut error = Error::from(InternalError::from_response("forbidden", response));
        error.add_response_mapper(|mut response| {
            response.headers_mut().append(VARY, HeaderValue::from_static("origin"));
            response
        });
        error
    };
    assert_eq!(seen(send(shared(), forbidden, ["a", "a"])), ["403 1", "403 2"]);
    for reply in send(shared(), forbidden, ["a", "a"]) {
        assert_eq!(reply.unwrap_err().error_response().headers().get_all(VARY).count(), 1);
    }
}

#[test]
fn outer_middleware_gets_the_original_error() {
    for reply in send(shared(), |_| PayloadError::Overflow.into(), ["a", "a"]) {
        assert!(reply.unwrap_err().as_error::<PayloadError>().is_some());
    }
    for reply in send(shared(), |_| std::io::Error::other("a 500").into(), ["a", "a"]) {
        assert!(reply.unwrap_err().as_error::<std::io::Error>().is_some());
    }
}

#[test]
fn under_at_most_once_a_server_error_blocks_the_key() {
    let layer = || shared().policy(Policy::inherit().at_most_once());
    assert_eq!(seen(send(layer(), ErrorBadGateway, ["a", "a"])), ["502 1", "409"]);
    let nested = |_| idem::http::Problem::from(idem::ErrorKind::NotDurable).into();
    assert_eq!(seen(send(layer(), nested, ["a", "a"])), ["503", "409"]);
}
