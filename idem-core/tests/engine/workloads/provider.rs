//! A payment provider with a ledger. It repeats its first reply to an idempotency key.

use std::collections::HashMap;

use idem_core::Identity;

use super::service::Plan;

#[derive(Default)]
pub(super) struct Provider {
    by_key: HashMap<String, Response>,
    /// The first call that has charged each order.
    by_order: HashMap<Identity, usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    /// The order was charged by the call with this index.
    Charged(usize),
    Declined,
    ServerError,
}

impl Provider {
    pub(super) fn charge(&mut self, order: &Identity, key: Option<&str>, call: usize, plan: Plan) -> Response {
        let mut response = match plan {
            Plan::Succeeds | Plan::LosesReply | Plan::IsInDoubt | Plan::Panics => Response::Charged(call),
            Plan::Declines | Plan::FailsForGood => Response::Declined,
            Plan::Errs => Response::ServerError,
        };
        if let Some(key) = key {
            response = *self.by_key.entry(key.to_owned()).or_insert(response);
        }
        if let Response::Charged(call) = response {
            self.by_order.entry(order.clone()).or_insert(call);
        }
        response
    }

    /// Returns the call that has charged `order`. With a `key`, finds only a charge that was made with it.
    pub(super) fn look_up(&self, order: &Identity, key: Option<&str>) -> Option<usize> {
        let Some(key) = key else { return self.by_order.get(order).copied() };
        if let Response::Charged(call) = self.by_key.get(key)? { Some(*call) } else { None }
    }
}
