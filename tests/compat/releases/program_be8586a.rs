//! A program written for be8586a. It names the public paths that this release added.

use std::cell::RefCell;

use axum::http::Uri;
use idem::admin::{Identity, InspectReply, Key, ResolveReply};
use idem::http::webhook_key;
use idem::{Engine, Error, ErrorKind};

#[derive(Debug, PartialEq)]
enum PayError {
    Timeout,
    Idem(ErrorKind),
}

impl From<Error> for PayError {
    fn from(error: Error) -> Self {
        Self::Idem(error.kind())
    }
}

async fn time_out(engine: &Engine, cents: u32, keys: &RefCell<Vec<String>>) -> Result<(), PayError> {
    let request = async |key: String| {
        keys.borrow_mut().push(key);
        Err(PayError::Timeout)
    };
    let call = engine.operation("pay").key(&1).fingerprint(&cents);
    call.run(async |attempt| attempt.with_provider_key("bank", request, |_| false).await).await
}

#[tokio::test]
async fn a_rejected_attempt_frees_the_arguments_and_changes_the_provider_key() {
    let engine = Engine::in_memory();
    let keys = RefCell::default();
    let identity = Identity::new("pay", None, &Key::of(&1).unwrap());
    let first = identity.downstream_key("bank");
    assert_eq!(time_out(&engine, 5, &keys).await, Err(PayError::Timeout));
    assert_eq!(engine.provider_key(&identity, "bank").await, Ok(first.clone()));

    let Ok(InspectReply::Known(known)) = engine.inspect(&identity).await else { panic!("there is no record") };
    assert_eq!(engine.resolve(&identity, known.fence).rejected().await, Ok(ResolveReply::Resolved));
    assert_eq!(time_out(&engine, 6, &keys).await, Err(PayError::Timeout));

    let second = format!("{first}-1");
    assert_eq!(engine.provider_key(&identity, "bank").await, Ok(second.clone()));
    assert_eq!(keys.into_inner(), [first, second]);
}

#[test]
fn a_webhook_key_is_the_id_and_a_digest_of_the_endpoint() {
    let key = webhook_key("evt_1", &Uri::from_static("https://example.com/webhooks/billing"));
    assert_eq!(key, "evt_1@eefce348107e45a96d67c6a19d6e7c21");
}
