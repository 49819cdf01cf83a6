//! The provider's books. It deduplicates refunds by their provider key, and never deduplicates charges.

use std::collections::HashMap;

use super::{Request, Response, Sender};
use crate::journal::{CallId, Step, Writer, now};
use crate::payment::{LIFETIME, Scenario, is_scanned};

#[derive(Debug)]
pub(super) struct Ledger {
    journal: Writer,
    /// The first response to each provider key. As at Stripe, even a refusal or a 500 is repeated.
    responses: HashMap<String, Response>,
    /// The first refund of each payment and number.
    refunds: HashMap<(u32, i32), CallId>,
}

impl Ledger {
    pub(super) fn new(journal: Writer) -> Self {
        Self { journal, responses: HashMap::new(), refunds: HashMap::new() }
    }

    pub(super) fn apply(&mut self, request: Request) -> Response {
        match request {
            Request::Charge { sender, card, cents } => self.transfer(sender, &card, cents),
            Request::Refund { sender, key, payment, number, cents } => {
                if is_scanned(sender.call.key) && now() > sender.called + LIFETIME {
                    return Response::Expired;
                }
                if let Some(&response) = self.responses.get(&key) {
                    return response;
                }
                let response = self.transfer(sender, &key, cents);
                self.responses.insert(key, response);
                if let Response::Paid(receipt) = response {
                    self.refunds.entry((payment, number)).or_insert(receipt);
                }
                response
            }
            Request::FindRefund { payment, number } => {
                self.refunds.get(&(payment, number)).copied().map_or(Response::NotFound, Response::Paid)
            }
        }
    }

    fn transfer(&self, sender: Sender, with: &str, cents: u64) -> Response {
        match sender.scenario {
            Scenario::Refuse => Response::Refused,
            Scenario::Fail => Response::Failed,
            _ => {
                self.journal.log(sender.worker, sender.call, Step::Moved { cents, with: with.to_owned() });
                Response::Paid(sender.call)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;

    use super::*;
    use crate::journal::Time;

    fn id(number: u32) -> CallId {
        CallId { key: 0, number }
    }

    fn sender(number: u32, scenario: Scenario, age: Time) -> Sender {
        Sender { worker: 0, call: id(number), scenario, called: now() - age }
    }

    /// An age that no delay of the test can push over the limit.
    const FRESH: Time = -1000 * LIFETIME;

    fn ledger() -> Ledger {
        Ledger::new(Writer::open(NamedTempFile::new().unwrap().path()).unwrap())
    }

    #[test]
    fn every_charge_moves_money() {
        let mut ledger = ledger();
        for number in 0..2 {
            let sender = sender(number, Scenario::Succeed, FRESH);
            let response = ledger.apply(Request::Charge { sender, card: "visa".into(), cents: 1 });
            assert_eq!(response, Response::Paid(id(number)));
        }
    }

    #[test]
    fn a_refund_is_deduplicated_only_by_its_key_and_expires() {
        let mut ledger = ledger();
        let first = Response::Paid(id(5));
        for (call, key, scenario, age, response, found) in [
            (0, "a", Scenario::Refuse, FRESH, Response::Refused, Response::NotFound),
            (1, "a", Scenario::Succeed, FRESH, Response::Refused, Response::NotFound),
            (2, "b", Scenario::Fail, FRESH, Response::Failed, Response::NotFound),
            (3, "b", Scenario::Succeed, FRESH, Response::Failed, Response::NotFound),
            (4, "c", Scenario::Succeed, LIFETIME + 1, Response::Expired, Response::NotFound),
            (5, "c", Scenario::Succeed, FRESH, first, first),
            (6, "c", Scenario::Succeed, FRESH, first, first),
            (7, "d", Scenario::Succeed, FRESH, Response::Paid(id(7)), first),
        ] {
            let sender = sender(call, scenario, age);
            let request = Request::Refund { sender, key: key.into(), payment: 1, number: 1, cents: 1 };
            assert_eq!(ledger.apply(request), response, "call {call}");
            assert_eq!(ledger.apply(Request::FindRefund { payment: 1, number: 1 }), found, "call {call}");
        }
    }
}
