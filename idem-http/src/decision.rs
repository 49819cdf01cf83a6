//! Decides whether a request is protected, and under which key.

use std::sync::Arc;

use http::request::Parts;

use crate::admission::{Admission, Refusal};
use crate::config::Config;
use crate::key::parse_values;
use crate::nesting::Protection;
use crate::problem::Problem;
use crate::webhook;

const MIN_SHARED_KEY_LEN: usize = 16;

/// The path that a request takes through the layer.
pub(crate) enum Decision {
    /// The request's method is not protected, or an enclosing layer already protects the request.
    Untouched,
    Admitted(Admitted),
}

pub(crate) struct Admitted {
    /// `None` if the request runs without a key.
    pub(crate) key: Option<Result<String, Refusal>>,
    pub(crate) outer: Option<Arc<Protection>>,
}

pub(crate) fn decide(config: &Config, parts: &Parts) -> Decision {
    let is_protected_method = config.protects(parts.method.as_str(), |name| parts.headers.contains_key(name));
    let outer = Protection::enclosing(parts);
    let key =
        if is_protected_method { read_key(config, parts, outer).map_err(Refusal::from).transpose() } else { None };
    let Admission(key) = match &config.admit {
        Some(admit) => admit(parts, Admission(key)),
        None => Admission(key),
    };
    let key = match key {
        Some(Ok(key)) if config.is_webhook => Some(Ok(webhook::delivery_key(key, config.uri(parts)))),
        None if !is_protected_method || outer.is_some() => {
            if let Some(outer) = outer {
                outer.pass_through(config, parts);
            }
            return Decision::Untouched;
        }
        key => key,
    };
    Decision::Admitted(Admitted { key, outer: outer.cloned() })
}

fn read_key(config: &Config, parts: &Parts, outer: Option<&Arc<Protection>>) -> Result<Option<String>, Problem> {
    let may_be_short = config.is_webhook || config.scope.is_some() || outer.is_some_and(|outer| outer.is_scoped());
    let mut headers = config.headers().iter().filter_map(|name| parse_values(parts.headers.get_all(name)).transpose());
    let key = headers.next().transpose()?;
    let other_key = headers.next().transpose()?;
    let detail = match key {
        // Reject conflicting ID headers, because a webhook's signature covers only one of them.
        _ if other_key.is_some() && other_key != key => "The request must have only one message ID.",
        None if config.is_webhook => "This endpoint requires a header with the ID of the webhook message.",
        None if config.requires_key() => {
            "This endpoint requires an idempotency key, such as a UUID. Send the same key with every retry."
        }
        Some(key) if !may_be_short && key.len() < MIN_SHARED_KEY_LEN => "The key must have at least 16 characters.",
        Some(key) if !config.key_checks.iter().all(|accepts| accepts(&key)) => {
            "The key does not have the format that this service requires."
        }
        key => return Ok(key),
    };
    Err(Problem::invalid_key(detail))
}
